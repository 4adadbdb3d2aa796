// Shows a value exactly as it is stored: text with line numbers, or bytes in hexadecimal.

import { toHex, toLatin1 } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { size } from "../lib/words.js";

// Longer texts get no colours and no line numbers, because the many elements would be slow.
const DECORATED_CHARACTERS_MAX = 40_000;
const HEX_BYTES_MAX = 512;
const HEX_ROW_BYTES = 8; // A longer row does not fit on a phone.

const COMMENT = /^\s*#/;
const NAME = /("(?:[^"\\]|\\.){0,200}"(?=\s*:)|^[\s-]{0,80}[\w.-]+(?=:\s|:$| *=)|^\[[\w.[\]-]+\]$)/;
const LITERAL =
  /("(?:[^"\\]|\\.){0,200}"|(?<![\w.-])(?:-?\d+(?:\.\d+)?|true|false|null)(?![\w.-]))/;

/** Text in a format of FORMATS. Names are coloured, so that the eye finds a setting. */
export function codeView(text, format) {
  if (text.length > DECORATED_CHARACTERS_MAX) return h("pre.code", text, "\n");
  const line = (content) => h("span.line", format === "text" ? content : coloured(content), "\n");
  return h("pre.code", text.split(/\r\n|\r|\n/).map(line));
}

export function hexView(bytes) {
  const rows = [];
  for (let start = 0; start < Math.min(bytes.length, HEX_BYTES_MAX); start += HEX_ROW_BYTES) {
    const row = bytes.subarray(start, start + HEX_ROW_BYTES);
    const digits = Array.from(row, toHex).join(" ").padEnd(3 * HEX_ROW_BYTES + 2);
    rows.push(digits, h("span.quiet", toLatin1(row).replace(/[^ -~]/g, "·")), "\n");
  }
  const rest = bytes.length - HEX_BYTES_MAX;
  return h("pre.code.hex", { tabindex: 0 }, rows, rest > 0 && `… and ${size(rest)} more`);
}

function coloured(line) {
  if (COMMENT.test(line)) return h("span.quiet", line);
  return line.split(NAME).map((part, place) => (place % 2 ? h("span.name", part) : values(part)));
}

function values(text) {
  const literal = (part) => h(part.startsWith('"') ? "span.string" : "span.number", part);
  return text.split(LITERAL).map((part, place) => (place % 2 ? literal(part) : part));
}
