// API helpers for reading and writing keys.
//
// An entry is `{ path, value, flags, session, version, created, stale, deadline, isSecretItem }`.
// `version` is the key's ModifyIndex, or 0 if the key doesn't exist. Keys that can't appear in a
// URL, such as "a//b", go through /v1/txn.

import { ApiError, get, nullIf, request, send } from "../lib/api.js";
import { fromBase64, toBase64, toBytes, toLatin1 } from "../lib/bytes.js";
import { lookUpItem } from "../values/secret-items.js";
import { decodeKey, isUrlSafe } from "./paths.js";

const ALLOW_STALE = "?consistency=available";
const TTL_MS_MAX = 365 * 24 * 3_600_000;

export const reasonHeaders = (reason) =>
  (reason ? { "X-Change-Reason": toLatin1(toBytes(reason)) } : {});

/** Serialize a request body, converting 64-bit integers from strings back to JSON numbers. */
export const exactJson = (data) =>
  JSON.stringify(data).replace(/(,"(?:Flags|Index)":)"(\d+)"/g, "$1$2");

export const absentEntry = (path) => ({ path, value: new Uint8Array(), flags: 0, version: 0 });

/** Fetch one page of a folder, starting at the path `start`. */
export const listFolder = (path, start, limit) =>
  get(`ui/tree?prefix=${path}&start=${start}&limit=${limit}`);

/** List a folder recursively by searching for "/", which every key in it contains. */
export const listRecursive = (path, limit) => get(`ui/search?prefix=${path}&q=/&limit=${limit}`);

/** Fetch a token's permissions on a key. Omit `accessor` to check the current token. */
export const checkAccess = (path, accessor) =>
  get(`ui/access?key=${path}${accessor ? `&accessor=${encodeURIComponent(accessor)}` : ""}`);

export async function readKey(path) {
  const response = isUrlSafe(path)
    ? await request("GET", `kv/${path}${ALLOW_STALE}`).catch(nullIf(404))
    : await transact(path, [{ Verb: "get" }], { changes: false }, ALLOW_STALE);
  const entry = response?.body[0] ?? response?.body.Results?.[0]?.KV;
  if (!entry) return absentEntry(path);
  return {
    path,
    value: fromBase64(entry.Value ?? ""),
    flags: entry.Flags,
    session: entry.Session,
    version: entry.ModifyIndex,
    created: entry.CreateIndex,
    stale: response.headers.get("X-Kvorum-Consistency") === "stale",
    deadline: parseExpiry(response.headers),
    isSecretItem: await lookUpItem(path),
  };
}

/** Return a key's expiry, or null. This uses the server's clock in case the browser's is wrong. */
function parseExpiry(headers) {
  const atMs = Date.parse(headers.get("X-Kvorum-Expires"));
  const endMs = performance.now() + atMs - (Date.parse(headers.get("Date")) || Date.now());
  return atMs ? { atMs, remainingMs: () => endMs - performance.now() } : null;
}

/** High flag bits indicating that the flags hold a type marker. See docs/reference/values.md. */
export const TYPE_MARKER = 0x6b766d * 2 ** 24;

/**
 * Write a value with compare-and-swap, preserving the key's flags, lock, and TTL.
 *
 * Return false if the version has changed. It's safe to retry after an unknown outcome.
 */
export async function writeKey({ path, flags, session, version }, value, reason) {
  const headers = reasonHeaders(reason);
  // Write locked keys on behalf of their session, since a normal write would reset LockIndex.
  if (!isUrlSafe(path)) {
    const write = { Value: toBase64(value), Flags: flags };
    const operations = session
      ? [{ Verb: "check-index", Index: version }, { Verb: "lock", Session: session, ...write }]
      : [{ Verb: "cas", Index: version, ...write }];
    return Boolean(await transact(path, operations, { headers }));
  }
  // Renewing a TTL doesn't change the version, so fetch the current expiry.
  const deadline = version && (await readKey(path)).deadline;
  let query = `cas=${version}`;
  if (deadline) {
    query += `&ttl=${Math.min(Math.max(1000, Math.ceil(deadline.remainingMs())), TTL_MS_MAX)}ms`;
  } else if (session) {
    query = `acquire=${session}`;
    headers["If-Match"] = `"${version}"`;
  }
  const target = `kv/${path}?flags=${flags}&${query}`;
  return Boolean(await send("PUT", target, { body: value, headers }).catch(nullIf(412)));
}

/** Delete a key with compare-and-swap. Return false if the version has changed. */
export async function deleteKey({ path, version }, reason) {
  const headers = reasonHeaders(reason);
  if (isUrlSafe(path)) return send("DELETE", `kv/${path}?cas=${version}`, { headers });
  return Boolean(await transact(path, [{ Verb: "delete-cas", Index: version }], { headers }));
}

export const deleteFolder = (path, reason) =>
  isUrlSafe(path)
    ? send("DELETE", `kv/${path}?recurse`, { headers: reasonHeaders(reason) })
    : transact(path, [{ Verb: "delete-tree" }], { headers: reasonHeaders(reason) });

/**
 * Atomically apply a list of `{ path, version, after }`, deleting keys whose `after` is null.
 *
 * @returns The change's index, or null if a version didn't match and nothing was written.
 */
export async function writeAtomically(keys, reason) {
  const operations = keys.map(({ path, version, after }) => ({
    Verb: after ? "cas" : "delete-cas",
    Key: decodeKey(path),
    Index: version,
    ...(after && { Value: toBase64(after.value), Flags: after.flags }),
  }));
  const response = await transact("", operations, { headers: reasonHeaders(reason) });
  return response && Math.max(...response.body.Results.map(({ KV }) => KV.ModifyIndex));
}

/** Run a transaction, with `path` as the default key. Return null if a precondition fails. */
async function transact(path, operations, options = {}, query = "") {
  const Key = decodeKey(path);
  if (Key === null) {
    throw new ApiError("This key name can't be encoded in a URL or JSON.", { status: 400 });
  }
  const body = exactJson(operations.map((operation) => ({ KV: { Key, ...operation } })));
  try {
    return await request("PUT", `txn${query}`, { ...options, body });
  } catch (error) {
    // A plain 409 is how /v1/txn reports a failed precondition.
    if (error.status === 409 && !error.denied && !error.uncertain && !error.problem) return null;
    throw error;
  }
}
