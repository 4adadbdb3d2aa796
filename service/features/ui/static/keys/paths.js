// The names and addresses of keys.
//
// A key is any sequence of bytes. So the UI handles it as a "path": the percent-encoded bytes, with
// "/" left as it is. Only `nameOf` turns a path into text, for display.

import { withQuery } from "../lib/address.js";
import { fromLatin1, toBytes, toHex, toLatin1, toText } from "../lib/bytes.js";

// Browsers and proxies remove these parts from the path of a URL.
const UNCLEAN = /^\/|\/\/|(^|\/)\.\.?(\/|$)/;
const UNPRINTABLE = /(?! )[\p{C}\p{Z}]/gu;

const escaped = (prefix) => (character) => prefix + toHex(character.charCodeAt(0));
const encode = (bytes) => toLatin1(bytes).replace(/[^\w.~/-]/g, escaped("%"));

function bytesOf(path) {
  const toCharacter = (_, digits) => String.fromCharCode(parseInt(digits, 16));
  return fromLatin1(toLatin1(toBytes(path)).replace(/%([\da-f]{2})/gi, toCharacter));
}

/** The path of a name that the user has typed. */
export const pathOf = (name) => encode(toBytes(name));

/** The path of a key in a response with `exact-keys`. U+DCNN stands for the invalid byte NN. */
export const pathOfExact = (name) =>
  name.split(/([\udc80-\udcff])/u)
    .map((part, place) => (place % 2 ? `%${toHex(part.charCodeAt(0) & 0xff)}` : pathOf(part)))
    .join("");

/** Of the many ways to percent-encode a key, return the one that the UI uses. */
export const canonical = (path) => encode(bytesOf(path));

/** The exact name, or null if it is not valid UTF-8. */
export const exactName = (path) => toText(bytesOf(path));

/** The name for display. Invisible characters and invalid bytes appear as escapes. */
export function nameOf(path) {
  const visible = (character) => `\\u{${character.codePointAt(0).toString(16)}}`;
  return exactName(path)?.replace(UNPRINTABLE, visible)
    ?? toLatin1(bytesOf(path)).replace(/[^ -~]/g, escaped("\\x"));
}

/** Whether /v1/kv/ accepts this key in its URL. */
export function fitsInUrl(path) {
  const text = new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytesOf(path));
  return !UNCLEAN.test(path) && text.search(UNPRINTABLE) < 0;
}

export const isFolder = (path) => path === "" || path.endsWith("/");

export const parentOf = (path) => path.replace(/[^/]*\/?$/, "");

/** The folders that lead to a path, and the path itself: "a/", "a/b/", "a/b/c". */
export const trailOf = (path) => (path ? [...trailOf(parentOf(path)), path] : []);

/** The last part of a path, for display. */
export const lastName = (path) => nameOf(path.slice(parentOf(path).length));

export const folderHref = (path, query = {}) =>
  withQuery(UNCLEAN.test(path) ? `keys/?folder=${path}` : `keys/${path}`, query);

export const keyHref = (path, query = {}) =>
  withQuery(UNCLEAN.test(path) || isFolder(path) ? `keys/?key=${path}` : `keys/${path}`, query);

/** A path in the present query, or null. URLSearchParams would replace invalid UTF-8. */
export function pathInQuery(name) {
  const found = location.search.match(new RegExp(`[?&]${name}=([^&]+)`));
  return found && canonical(found[1]);
}
