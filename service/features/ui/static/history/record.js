// Reads the history. A server may lack this feature, so a page first looks at `context.history`.
//
// A "content" is what a key held: `{ value, flags }`, or null if the key did not exist. Its value
// is null if it is no longer kept. A "difference" is `{ path, before, after }`.

import { fitsInUrl, pathOfExact } from "../keys/paths.js";
import { headersFor } from "../keys/store.js";
import { get, isProblem, request, send } from "../lib/api.js";
import { fromBase64, toLatin1 } from "../lib/bytes.js";

const OPTIONS = "exact-keys&consistency=available";
const ABSENT = [404, 501];

export const indexOf = (headers) => headers.get("X-Consul-Index");

/** Return `{ index, keptValues }`, or null if the server has no history or has not begun it. */
export async function findHistory() {
  try {
    const { body, headers } = await request("GET", "heads?limit=1&stale");
    return { index: indexOf(headers), keptValues: body.KeptValues };
  } catch (error) {
    if (ABSENT.includes(error.status)) return null;
    throw error;
  }
}

/** One page of /v1/heads. Each of its `Keys` gets a `path`. */
export async function readHeads(query) {
  const page = await get(`heads?${query}&${OPTIONS}`);
  return { ...page, Keys: page.Keys.map((head) => ({ ...head, path: pathOfExact(head.Key) })) };
}

/** Whether "all", "some" or "none" of the keys that begin with a path keep their old values. */
export const keptValues = async (path) => (await readHeads(`prefix=${path}&limit=1`)).KeptValues;

function contentOf(value, flags) {
  if (value === null) return null;
  return { value: value === undefined ? null : fromBase64(value), flags };
}

export const differenceOf = ({ Key, Old, OldFlags, New, NewFlags }) =>
  ({ path: pathOfExact(Key), before: contentOf(Old, OldFlags), after: contentOf(New, NewFlags) });

/** Whether two contents are equal. */
export const isSame = (content, other) =>
  (content?.value && other?.value
    ? content.flags === other.flags && toLatin1(content.value) === toLatin1(other.value)
    : content === other);

export const contentOfRevision = ({ Value, Flags }) => contentOf(Value, Flags);

/** Revisions up to the index `start`, newest first. There are at least two, if the key has two. */
export async function readRevisions(path, start, limit) {
  if (!fitsInUrl(path)) return revisionsInChanges(path, start);
  const read = (from) => get(`history/${path}?start=${from}&limit=${limit}&${OPTIONS}`);
  const page = await read(start ?? "");
  if (page.revisions.length > 1 || !page.next || limit === 1) return page;
  const { revisions, next } = await read(page.next);
  return { revisions: [...page.revisions, ...revisions], next };
}

/** /v1/history can't name a key such as "a//b". So look for it in the changes of its prefix. */
async function revisionsInChanges(path, start) {
  const { changes } = await readChanges(filterOf(path), start, 100);
  const revisions = changes.filter(({ Keys }) => pathOfExact(Keys[0].Key) === path)
    .map(({ Keys: [{ New, NewFlags }], ...change }) =>
      ({ ...change, Type: New === null ? "delete" : "put", Value: New, Flags: NewFlags }));
  return { revisions, next: null };
}

/** The query of /v1/changes for a path, and for a part of a verified or claimed name. */
export const filterOf = (path, author = "") =>
  `prefix=${path}&by=${encodeURIComponent(author)}&${OPTIONS}`;

/** Changes up to the index `start`, newest first. A large change has only its first part. */
export async function readChanges(filter, start, limit) {
  const { changes, next } = await get(`changes?${filter}&start=${start ?? ""}&limit=${limit}`);
  // A search for a name covers only a part of the history with each request.
  if (next && changes.length === 0) return readChanges(filter, next, limit);
  return { changes, next: next && changes.at(-1).Index - 1 };
}

/** One change; null if the token sees none at this index. */
export async function readChange(index) {
  const [change] = (await readChanges(filterOf(""), index, 1)).changes;
  return change?.Index === index ? change : null;
}

/** What a revert would do. The plan has `Emergency` if only an emergency may do it. */
export async function planRevert(Index, Force, Emergency) {
  const json = { Index, Force, Emergency, DryRun: true };
  try {
    return { ...await send("POST", "revert?exact-keys", { json, changes: false }), Emergency };
  } catch (error) {
    if (Emergency || !isProblem(error, "protected")) throw error;
    return planRevert(Index, Force, true);
  }
}

export const revert = (json, reason) => send("POST", "revert", { json, headers: headersFor(reason) });
