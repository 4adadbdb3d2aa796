// Warns when a change would break a list, whose items are separate keys numbered from 0.
//
// The CLI has the same warning in kvorum/formats/shapes.py.

import { readValues } from "../application/api.js";
import { contentText } from "../history/parts.js";
import { displayName } from "../keys/paths.js";
import { TYPE_MARKER, listFolder, readKey } from "../keys/store.js";
import { notice } from "../parts/notice.js";

const FOLDERS_MAX = 20;
const POSITION = /^(0|[1-9]\d{0,8})$/;
const INDEX = /(?<=[^/])%5B(0|[1-9]\d{0,8})%5D(?:(\.)|(?=%5B|\/|$))/g;

/** Spell a .properties file's indexes as folders, so that "a[0].host" becomes "a/0/host". */
const asFolders = (path) =>
  path.replace(INDEX, (_, position, dot) => `/${position}${dot ? "/" : ""}`);

/** Return a notice for each list that `diffs` would break. Lists that can't be read are skipped. */
export async function listWarnings(diffs) {
  const changes = diffs.map((diff) => ({ ...diff, path: asFolders(diff.path) }));
  const resized = diffs.filter((diff) => !(diff.before && diff.after));
  const warnings = await Promise.all(possibleLists(resized).slice(0, FOLDERS_MAX)
    .map((name) => listWarning(name, changes).catch(console.warn)));
  return warnings.filter(Boolean);
}

/**
 * Return a function that finds the outermost list that a key belongs to, if any.
 *
 * @param prefix Numbers in this part of a path aren't list positions.
 * @param sides Maps from path to content. A folder counts if it's a list in any of them.
 */
export function listFinder(prefix, sides) {
  const boundaries = (path) => [...path.matchAll(/\/|%5B|$/g)]
    .filter(({ index }) => index > prefix.length).map(({ index }) => path.slice(0, index));
  const lists = new Set();
  for (const side of sides) {
    const folders = new Map();
    for (const [path, content] of side) {
      for (const folder of boundaries(path)) {
        if (path.startsWith(`${folder}%5B0%5D`)) lists.add(folder); // "[0]", from a .properties file
        if (!path.startsWith(`${folder}/`) || path === `${folder}/`) continue;
        if (!folders.has(folder)) folders.set(folder, new Map());
        folders.get(folder).set(path, content);
      }
    }
    for (const [folder, keys] of folders) if (isList(folder, keys)) lists.add(folder);
  }
  return (path) => boundaries(path).find((folder) => lists.has(folder));
}

/** Return the paths that gain or lose a numbered key, then those that gain a named one or a value. */
function possibleLists(diffs) {
  const [numbered, named] = [[], []];
  for (const { path, after } of diffs) {
    numbered.push(...[...path.matchAll(INDEX)].map(({ index }) => path.slice(0, index)));
    const names = path.split("/");
    for (let depth = 1; depth < names.length; depth++) {
      const folder = names.slice(0, depth).join("/");
      if (POSITION.test(names[depth])) numbered.push(folder);
      else if (after) named.push(folder);
    }
  }
  const added = diffs.filter(({ after }) => after).map(({ path }) => path);
  return [...new Set([...numbered, ...named, ...added])].filter(Boolean);
}

async function listWarning(name, diffs) {
  const path = asFolders(name);
  const keys = new Map((await readList(name)).map(([key, content]) => [asFolders(key), content]));
  if (keys.size === 0 || !(keys.has(path) || isList(path, keys))) return null;
  const own = diffs.filter((each) => `${each.path}/`.startsWith(`${path}/`));
  // Delete first, because a change that switches spellings removes and adds the same item.
  for (const diff of own) if (!diff.after) keys.delete(diff.path);
  for (const diff of own) if (diff.after) keys.set(diff.path, diff.after);
  const names = childNames(path, keys);
  const hasConflict = keys.has(path) && names.size > 0;
  const isReplaced = isTaggedAsMap(path, keys) || ![...names].some((each) => POSITION.test(each));
  return (hasConflict || !(isReplaced || isList(path, keys)))
    && notice("warning", `${displayName(name)} will no longer be a list`, hasConflict
      ? "It can't have both a value and items."
      : "Number its items from 0 without gaps or named keys.");
}

/** Fetch a list's items, or the one key of a JSON array, as `[path, content]` pairs. */
async function readList(path) {
  // Look for the first item, so that we don't read all of "users/" to delete "users/123".
  const { entries: [first], count } = await listFolder(`${path}/`, `${path}/0`, 1);
  if (count > 0) return /\/0\/?$/.test(first?.path) ? readValues(`${path}/`) : [];
  if ((await listFolder(`${path}%5B0%5D`, "", 1)).count > 0) {
    return (await readValues(`${path}%5B`)).filter(([key]) => asFolders(key) !== key);
  }
  const entry = await readKey(path);
  try {
    return Array.isArray(JSON.parse(contentText(entry))) ? [[path, entry]] : [];
  } catch {
    return [];
  }
}

/** Return the names in a folder, ignoring an empty placeholder such as "hosts/". */
const childNames = (path, keys) => new Set([...keys.keys()]
  .map((key) => key.slice(path.length + 1).split("/")[0]).filter(Boolean));

function isList(path, keys) {
  const names = childNames(path, keys);
  return [...names].every((_, position) => names.has(`${position}`)) && !isTaggedAsMap(path, keys);
}

/** Return whether a type marker says that the folder is a map. See docs/reference/values.md. */
function isTaggedAsMap(path, keys) {
  return [...keys].some(([key, { flags }]) => {
    const bits = flags - TYPE_MARKER;
    const depth = key.slice(path.length).split("/").length - 2;
    return bits > 0 && bits < 2 ** 24 && depth >= 0 && Math.floor(bits / 2 ** (2 + depth)) % 2 === 1;
  });
}
