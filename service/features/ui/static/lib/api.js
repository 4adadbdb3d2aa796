// HTTP API client.

import { DEFAULT_AUTHOR, authorName, isVerified } from "./author.js";
import { toBytes, toLatin1 } from "./bytes.js";
import { token } from "./token.js";
import { ROOT } from "./url.js";

const API = new URL("../v1/", ROOT);
const TIMEOUT_MS = 60_000;
const CLUSTER_HEADER = "X-Kvorum-Cluster";
const NO_LEADER = "No cluster leader";
const INDEX_PARAMETER = /[?&](since|start|at|from|to)=\d/;

/**
 * The cluster ID from the first response. It's sent with writes and index-based reads so that
 * they're rejected if a different cluster takes over this address.
 */
let clusterId = null;

/**
 * A failed API request.
 *
 * - `status`: the HTTP status, or 0 if there was no response.
 * - `denied`: the X-Kvorum-Denied header.
 * - `uncertain`: whether the request was a write that may still have been applied.
 * - `problem`: the parsed body of a problem+json response.
 */
export class ApiError extends Error {
  constructor(message, { status = 0, denied = null, uncertain = false, problem = null }) {
    super(message);
    Object.assign(this, { status, denied, uncertain, problem });
  }
}

/** Return the absolute URL for a path relative to "/v1/". */
export const apiUrl = (path) => API.href + path;

/**
 * Send a request and return the response without reading its body.
 *
 * @param options `headers`, `body`, and `signal` as for `fetch`. In addition, `json` sends a JSON
 *     body, `secret` overrides the token, and `changes: false` marks the request as read-only.
 * @throws {ApiError} On a network error or a non-2xx status.
 */
export async function open(method, path, options = {}) {
  const { json, secret = token(), changes = method !== "GET" } = options;
  const headers = new Headers(options.headers);
  if (secret) headers.set("X-Consul-Token", secret);
  if (changes && !isVerified()) {
    headers.set("X-Change-Author", toLatin1(toBytes(authorName().trim() || DEFAULT_AUTHOR)));
  }
  // "*" matches any cluster.
  headers.set(CLUSTER_HEADER, clusterId && (changes || INDEX_PARAMETER.test(path)) ? clusterId : "*");
  if (json) headers.set("Content-Type", "application/json");
  const response = await fetch(apiUrl(path), {
    method,
    headers,
    body: json ? JSON.stringify(json) : options.body,
    signal: options.signal ?? AbortSignal.timeout(TIMEOUT_MS),
    cache: "no-store",
    redirect: "error", // A redirect could point to a different key.
  }).catch(() => throwNoResponse(changes));
  if (!response.ok) throw await parseError(response, changes);
  clusterId ||= response.headers.get(CLUSTER_HEADER);
  return response;
}

/** Like `open`, but return the parsed `body` and the `headers`. */
export async function request(method, path, options = {}) {
  const response = await open(method, path, options);
  const body = await response
    .text()
    .then((text) => (text ? parseJson(text) : null)) // This fails on a proxy's maintenance page.
    .catch(() => throwNoResponse(options.changes ?? method !== "GET"));
  return { body, headers: response.headers };
}

/** Like `open`, but return only the parsed body. */
export const send = async (...parameters) => (await request(...parameters)).body;

export const get = (path, options) => send("GET", path, options);

/** Return a handler for `catch` that turns one status into null. */
export const nullIf = (status) => (error) => {
  if (error.status !== status) throw error;
  return null;
};

/** Return whether an error has one of the given problem+json types. */
export const isProblem = (error, ...types) =>
  types.some((type) => error.problem?.type.endsWith(type));

/** Parse JSON. An integer that a Number would round, such as 64-bit flags, becomes a string. */
function parseJson(text) {
  const isTooLarge = (literal) => /^\d+$/.test(literal) && !Number.isSafeInteger(Number(literal));
  // Match strings as well as numbers, so that digits inside a string are left alone.
  const literals = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
  return JSON.parse(
    text.replace(literals, (literal) => (isTooLarge(literal) ? `"${literal}"` : literal)));
}

/** @returns {never} */
function throwNoResponse(uncertain) {
  throw new ApiError("The node didn't respond.", { uncertain });
}

async function parseError(response, changes) {
  const { status, headers } = response;
  const isJson = headers.get("Content-Type")?.includes("problem+json");
  const problem = isJson ? await response.json().catch(() => null) : null;
  const detail = isJson ? problem?.detail : await response.text().catch(() => "");
  const [text, reason] = [detail ?? "", headers.get("X-Kvorum-Reason")];
  // X-Kvorum-Reason supplements Consul's 403 and no-leader messages, and replaces any other body.
  const keepsBody = !reason || status === 403 || text === NO_LEADER;
  const parts = [keepsBody && text, reason].filter(Boolean);
  // A proxy's errors have no outcome header, but the request may still have reached the node.
  // That includes the 404 or 405 of a proxy that can't serve its own error page.
  const mayHaveArrived = status >= 500 || status === 404 || status === 405;
  const outcome = headers.get("X-Kvorum-Outcome") ?? (mayHaveArrived ? "unknown" : "rejected");
  return new ApiError(parts.join(": ") || `Request failed with HTTP ${status}.`, {
    status,
    problem,
    denied: headers.get("X-Kvorum-Denied"),
    uncertain: changes && outcome === "unknown",
  });
}
