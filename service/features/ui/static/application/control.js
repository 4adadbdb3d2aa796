// Type-specific inputs for editing values. Numbers are kept as strings to preserve precision.

import { contentText } from "../history/parts.js";
import { TYPE_MARKER } from "../keys/store.js";
import { toBytes } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { formatSize } from "../lib/format.js";
import { VERBATIM, input, select } from "../parts/form.js";
import { muted } from "../parts/layout.js";

/** Type markers stored in a key's flags. See docs/reference/values.md. */
const [TEXT, SCALAR, BINARY] = [1, 2, 3];
const BOOLEAN = /^(true|false)$/i;
const OTHER_SCALAR = /^(true|false|[-+]?(0x[\da-f_]+|0o[0-7_]+|[\d_]*\.?\d+)|\d{4}-\d\d-\d\d([T ][\d:.+Z-]+)?)$/i;
const CHARACTERS_MAX = 10_000;
const ROWS_MAX = 8;

/** Return the flags without the value's type (the low two bits). */
function withoutType(flags) {
  if (flags < TYPE_MARKER || flags >= TYPE_MARKER + 2 ** 24) return flags;
  return flags < TYPE_MARKER + 4 ? 0 : flags - (flags % 4);
}

// The type is in the low two bits. Return 0 if the flags don't contain a type marker.
const typeOf = (flags = 0) => (withoutType(flags) === flags ? 0 : flags % 4);

function readsAsText(text) {
  try {
    return text !== "" && typeof JSON.parse(text) === "string";
  } catch {
    return true;
  }
}

/** Return `{ value, flags }` for edited text, keeping the old type marker if it's still needed. */
export function withText(old, text) {
  if (text === contentText(old)) return old;
  const [type, otherFlags] = [typeOf(old?.flags), withoutType(old?.flags ?? 0)];
  const needsMarker = type === BINARY
    || (readsAsText(text) ? type === SCALAR && OTHER_SCALAR.test(text) : type === TEXT);
  return { value: toBytes(text), flags: needsMarker ? (otherFlags || TYPE_MARKER) + type : otherFlags };
}

/** Render a value read-only. */
export function valueText(content) {
  if (!content) return muted("not set");
  const text = contentText(content);
  if (text === null || text.length > CHARACTERS_MAX) {
    return muted(text === null ? "binary, " : "text, ", formatSize(content.value.length));
  }
  return h("span", text ? h("code", text) : muted("empty"),
    typeOf(content.flags) === TEXT && h("small", " as text"),
    content.flags !== 0 && !typeOf(content.flags) && h("small", ` flags ${content.flags}`));
}

/** Render an input labeled `name` that calls `change(text)`. `subschema` is the key's subschema. */
export function valueControl(name, content, subschema, change) {
  const [text, type] = [contentText(content), typeOf(content.flags)];
  // Show binary, CR-containing, and very long values read-only, since an input could corrupt them.
  if (text === null || type === BINARY || text.includes("\r") || text.length > CHARACTERS_MAX) {
    return valueText(content);
  }
  if (BOOLEAN.test(text) && type !== TEXT && subschema.type !== "string") {
    return toggle(name, text, change);
  }
  const control = fieldFor(text, subschema);
  control.ariaLabel = name;
  control.oninput = () => change(control.value);
  return control;
}

function fieldFor(text, subschema) {
  const choices = subschema.type === "boolean" ? [true, false] : subschema.enum;
  if (choices) {
    const stringify = (choice) => (typeof choice === "string" ? choice : JSON.stringify(choice));
    return select(
      [...new Set([...choices.map(stringify), text])].map((choice) => [choice, choice]), text);
  }
  const rows = Math.min(text.split("\n").length, ROWS_MAX);
  if (rows > 1) return h("textarea", { ...VERBATIM, rows }, text);
  const inputmode = subschema.type === "integer" && subschema.minimum >= 0 && "numeric";
  return input({ value: text, placeholder: "empty", inputmode });
}

function toggle(name, text, change) {
  const checked = text.toLowerCase() === "true";
  const box = h("input", { type: "checkbox", role: "switch", "aria-label": name, checked });
  const label = h("code", { "aria-hidden": "true" }, text);
  box.onchange = () => {
    label.textContent = box.checked === checked ? text : String(box.checked);
    change(label.textContent);
  };
  return h("label.switch", box, label);
}
