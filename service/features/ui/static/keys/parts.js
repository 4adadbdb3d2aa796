// Components shared by the key and folder pages.

import { changeAuthor, changeHref, changeTime, holdsSecret } from "../history/parts.js";
import { DEFAULT_AUTHOR, authorName, isVerified, setAuthorName } from "../lib/author.js";
import { h, patch, svg } from "../lib/dom.js";
import { formatDuration, formatNumber, formatSize, formatTimestamp, pluralize } from "../lib/format.js";
import { field, input } from "../parts/form.js";
import { muted, pageHeader, table } from "../parts/layout.js";
import { notice } from "../parts/notice.js";
import { concealed } from "../values/secrets.js";
import { ancestry, baseName, folderHref, keyHref, normalizePath } from "./paths.js";

/** Render a page header with breadcrumbs as its title. */
export function pathHeader(path, lead, ...controls) {
  const crumbs = ["", ...ancestry(path)].map((part) => {
    const name = part ? baseName(part) : "All keys";
    return part === path ? h("strong", name) : h("a", { href: folderHref(part) }, name);
  });
  // Use "›" after the root, since a slash would look like part of the key.
  if (path) crumbs.splice(1, 0, muted("›"));
  return pageHeader(h("span.path", crumbs), lead, ...controls);
}

/** Format a count as "31 keys", or "over 10,000 keys" if the server capped it. */
export const keyCount = ({ count, more }) =>
  more ? `over ${formatNumber(count)} keys` : pluralize(count, "key");

const oneLine = (text) =>
  text.trimEnd().split("\n").map((line, position) => [position > 0 && muted(" ↵ "), line]);

function preview(row) {
  const code = h("code", oneLine(row.preview));
  // A truncated URL may have lost the "@" that distinguishes a password from a port.
  const isTruncated = new TextEncoder().encode(row.preview).length < row.size;
  const isSecret = (text) => holdsSecret(row.path, text, Boolean(row.secret_item));
  const mayEndInPassword = isTruncated && isSecret(`${row.preview}@`);
  return mayEndInPassword || isSecret(row.preview) ? concealed("Show", code) : code;
}

const folderIcon = () =>
  svg("svg", { viewBox: "0 0 16 14", "aria-hidden": "true" },
    svg("path", { d: "M1 1h5l2 2h7v10H1z" }));

export const folderLink = (path, label) =>
  h("a.folder", { href: folderHref(path) }, folderIcon(), label(path));

/** Render the "Changed" and "By" cells. The timestamp links to the change. */
export const changeCells = (change) =>
  (change
    ? [h("a", { href: changeHref(change.Index) }, changeTime(change)), muted(changeAuthor(change))]
    : [null, null]);

/**
 * Render entries from /v1/ui/tree or /v1/ui/search as a table.
 *
 * @param label Returns a row's label, given its path.
 * @param heads Each key's latest change. If given, it's shown instead of the size.
 */
export function keyTable(rows, label, heads) {
  const changes = new Map(heads?.map(({ path, Change }) => [path, Change]));
  const trailingCells = (row) => (heads
    ? changeCells(changes.get(normalizePath(row.path)))
    : [!row.folder && muted(formatSize(row.size))]);
  const folderCells = (row) => [folderLink(row.path, label), muted(keyCount(row))];
  const keyCells = (row) => [
    [h("a", { href: keyHref(row.path) }, label(row.path)), row.session && h("small", " locked")],
    row.preview ? preview(row) : muted(row.size ? "binary" : "empty"),
  ];
  const cells =
    rows.map((row) => [...(row.folder ? folderCells(row) : keyCells(row)), ...trailingCells(row)]);
  return heads
    ? table("keys.with-changes", ["Name", "Value", "Changed", "By"], cells)
    : table("keys", ["Name", "Value", "Size"], cells);
}

/** Render a live countdown such as "in 25 s, at 14:02:11". */
export function countdown({ atMs, remainingMs }) {
  const seconds = () => Math.ceil(remainingMs() / 1000);
  const text = () => (seconds() > 0 ? `in ${formatDuration(seconds() * 1000)}` : "now, unless renewed");
  const element = h("span", text());
  const timer = setInterval(() => {
    if (element.isConnected) patch(element, text());
    else clearInterval(timer);
  }, 1000);
  return [element, `, at ${formatTimestamp(atMs, "medium")}`];
}

export const reasonInput = (value = "") => input({ maxlength: 200, value });

/** Render the reason and author fields, which are recorded in the history. */
export function reasonFields(control, requirement = "optional") {
  const name = input({ maxlength: 60, value: authorName(), placeholder: DEFAULT_AUTHOR });
  name.oninput = () => setAuthorName(name.value);
  return h("div.attribution",
    field(`Reason (${requirement})`, control, "Recorded in the change history."),
    !isVerified() && field("Your name (optional)", name, "Remembered in this browser."));
}

export const staleNotice = () =>
  notice("warning", "This may be out of date",
    "This node can't reach a leader and is serving local data.");
