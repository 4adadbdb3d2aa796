// The home page's folder table, which also covers configuration that has no schema or instances.

import { applicationHref } from "../application/api.js";
import { isEnvironment, readOutline } from "../keys/outline.js";
import { keyCount } from "../keys/parts.js";
import { baseName, displayName, folderHref, isUrlSafe } from "../keys/paths.js";
import { h, patch } from "../lib/dom.js";
import { poll } from "../lib/poll.js";
import { section, table } from "../parts/layout.js";
import { errorNotice } from "../parts/notice.js";
import { matchesFilter } from "./applications.js";

/** Poll less often as the table grows, since each row takes a request. */
const POLL_INTERVAL_MS = { least: 2000, perFolder: 1000 };
const SUBFOLDERS_MAX = 9;

/**
 * Create a section that loads in the background, so that it never delays news of a failure.
 *
 * @param {HTMLInputElement} [filter] A search field that narrows the table.
 */
export function folderSection(signal, filter) {
  const element = h("div", { "aria-busy": "true" });
  let outline = null;
  const draw = () => outline && patch(element, outlineView(outline, filter?.value ?? ""));
  filter?.addEventListener("input", draw);
  poll(signal, async () => {
    try {
      outline = await readOutline();
      draw();
    } catch (error) {
      outline = null;
      patch(element, errorNotice(error, "Couldn't list folders"));
    }
    element.ariaBusy = "false";
    return POLL_INTERVAL_MS.least + POLL_INTERVAL_MS.perFolder * (outline?.folders.length ?? 0);
  });
  return element;
}

function outlineView({ folders, isTruncated }, filter) {
  const matches = (folder) => matchesFilter(folder, filter);
  const shown = folders.map((folder) => ({ ...folder, subfolders: folder.subfolders.filter(matches) }))
    .filter((folder) => matches(folder) || folder.subfolders.length > 0);
  return (shown.length > 0 || isTruncated) && section("Folders", h("a", { href: "keys/" }, "Browse keys"),
    shown.length > 0 && table("folders", ["Folder", "Subfolders"], shown.map(row)),
    isTruncated && h("p.hint", "This list only covers the first keys and folders. Browse or search for the rest."));
}

function row(folder) {
  const { path, subfolders, isTruncated } = folder;
  const shown = subfolders.slice(0, SUBFOLDERS_MAX);
  const hasMore = isTruncated || subfolders.length > shown.length;
  return [
    summary(folder, displayName(path)),
    h("div.environments",
      shown.map((subfolder) => summary(subfolder, baseName(subfolder.path))),
      hasMore && h("a", { href: folderHref(path) }, `Browse all of ${displayName(path)}`)),
  ];
}

function summary(folder, label) {
  const { path, more } = folder;
  const name = displayName(path);
  // Unlike the table editor, the key browser can open a folder of any size and with any name.
  const fitsTable = !more && isUrlSafe(path);
  const isComparable = fitsTable && !folder.subfolders?.some(isEnvironment);
  const compare = h("a",
    { href: applicationHref(path, { do: "compare" }), "aria-label": `Compare ${name}` }, "Compare");
  return h("div",
    h("a", { href: fitsTable ? applicationHref(path) : folderHref(path), "aria-label": name }, label),
    h("small", keyCount(folder), isComparable && [" · ", compare]));
}
