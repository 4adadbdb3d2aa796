// Adds colours and line numbers to a text field, which also works without this module.
//
// The field becomes transparent and lies on top of a coloured copy of its text. So typing, undo and
// screen readers work as in any text field.

import { h, patch } from "../lib/dom.js";
import { codeView } from "./code-view.js";

/**
 * Decorate the text field `area`. `format()` returns the format of its text.
 * `other()` returns the version to compare the text with, or null.
 * Returns a function that draws the text again.
 */
export function decorate(area, format, other = () => null) {
  const copy = h("div", { "aria-hidden": "true" });
  const draw = () => patch(copy, codeView(area.value, format(), other()));
  area.addEventListener("input", draw);
  draw();
  area.before(copy);
  area.parentElement.classList.add("decorated");
  return draw;
}
