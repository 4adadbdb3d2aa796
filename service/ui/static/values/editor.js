// Adds colours and line numbers to a text field, which also works without this module.
//
// The field becomes transparent and lies on top of a coloured copy of its text. So typing, undo and
// screen readers work as in any text field.

import { h, patch } from "../lib/dom.js";
import { codeView } from "./code-view.js";

/**
 * Decorate the text field `area`. `format` is the control that selects the format.
 * `other()` returns the version to compare the text with, or null.
 */
export function decorate(area, format, other) {
  const copy = h("div", { "aria-hidden": "true" });
  const draw = () => patch(copy, codeView(area.value, format.value, other()));
  area.addEventListener("input", draw);
  format.addEventListener("change", draw);
  draw();
  area.before(copy);
  area.parentElement.classList.add("decorated");
}
