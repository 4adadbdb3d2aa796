// Finds the folders that hold configuration, with a bounded number of folder listings.

import { normalizePath } from "./paths.js";
import { listFolder } from "./store.js";

const LISTINGS_MAX = 30;
const ENTRIES_MAX = 100;

export const ENVIRONMENT =
  /^(base|dev|development|test|testing|qa|uat|sandbox|stage|staging|preprod|canary|prod|production|live)(\d+|[-_].+)?$/i;

export const isEnvironment = ({ path }) => ENVIRONMENT.test(path.split("/").at(-2));

/** Whether a folder only groups others, like "config/" in "config/api/prod/". */
const isNamespace = (folder) => folder.subfolders.length > 0 && !folder.hasValues && !folder.isTruncated
  && ![folder, ...folder.subfolders].some(isEnvironment);

/**
 * Fetch a folder as `{ path, count, more, subfolders, hasValues, isTruncated }`.
 *
 * `subfolders` holds /v1/ui/tree entries, and may be incomplete if `isTruncated` is set.
 */
export async function readFolder(path) {
  const { entries, next, count, more } = await listFolder(path, "", ENTRIES_MAX);
  // Consul's UI creates a folder by storing a key with the folder's own name.
  const children = entries.map((entry) => ({ ...entry, path: normalizePath(entry.path) }))
    .filter((entry) => entry.path !== path);
  const subfolders = children.filter((entry) => entry.folder);
  const hasValues = children.length > subfolders.length;
  return { path, count, more, subfolders, hasValues, isTruncated: Boolean(next) };
}

/**
 * Fetch the top-level folders, replacing each namespace with its subfolders while the budget lasts.
 *
 * Returns `{ folders, isTruncated }`, where each folder is a result of `readFolder`.
 */
export async function readOutline() {
  const root = await readFolder("");
  const folders = [];
  let pending = root.subfolders.slice(0, LISTINGS_MAX);
  let budget = LISTINGS_MAX - pending.length;
  while (pending.length > 0) {
    const level = await Promise.all(pending.map(({ path }) => readFolder(path)));
    pending = [];
    for (const folder of level) {
      if (isNamespace(folder) && folder.subfolders.length <= budget) {
        budget -= folder.subfolders.length;
        pending.push(...folder.subfolders);
      } else {
        folders.push(folder);
      }
    }
  }
  return {
    folders: folders.sort((folder, other) => folder.path.localeCompare(other.path)),
    isTruncated: root.isTruncated || root.subfolders.length > LISTINGS_MAX,
  };
}
