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
const DECIMAL = /^-?(0|[1-9]\d*)\.\d+$/;
const COMMIT_HASH = /^(?=.{7})\d+e\d+$/;
const CHARACTERS_MAX = 10_000;
const ROWS_MAX = 8;

const isMarker = (flags) => flags >= TYPE_MARKER && flags < TYPE_MARKER + 2 ** 24;

/** Return the flags without the value's type (the low two bits). */
function withoutType(flags) {
  if (!isMarker(flags)) return flags;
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

/** Return whether a float would round a decimal number, such as a long ID. */
function losesDigits(text) {
  const digits = (number) => number.replace(/e.*|\D/g, "").replace(/^0+|0+$/g, "");
  const number = DECIMAL.test(text) ? Number(text) : Number.NaN;
  return Number.isFinite(number) && digits(String(number)) !== digits(text);
}

/** Return the type that `kvorum kv put` marks text with, or 0 if it needs no marker. */
function typeForText(text) {
  if (BOOLEAN.test(text)) return text === text.toLowerCase() ? 0 : SCALAR;
  return COMMIT_HASH.test(text) || losesDigits(text) ? TEXT : 0;
}

/** Return the type to mark edited text with, given the type of the value that it replaces. */
function typeAfterEdit(oldType, text) {
  if (oldType === BINARY) return BINARY;
  if (oldType === TEXT) return !readsAsText(text) || typeForText(text) ? TEXT : 0;
  if (oldType === SCALAR && readsAsText(text) && OTHER_SCALAR.test(text)) return SCALAR;
  return typeForText(text);
}

/** Return `{ value, flags }` for edited text. Flags that aren't a type marker stay as they are. */
export function withText(old, text) {
  if (text === contentText(old)) return old;
  const flags = withoutType(old?.flags ?? 0);
  const type = flags === 0 || isMarker(flags) ? typeAfterEdit(typeOf(old?.flags), text) : 0;
  return { value: toBytes(text), flags: type ? (flags || TYPE_MARKER) + type : flags };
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
    content.flags !== 0 && !isMarker(content.flags) && h("small", ` flags ${content.flags}`));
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
