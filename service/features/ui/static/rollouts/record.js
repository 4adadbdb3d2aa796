// Reads and ends rollouts.

import { headersFor } from "../keys/store.js";
import { get, request, send } from "../lib/api.js";

const OPTIONS = "consistency=available";
const TIMEOUT_MS = 10_000;
const UNIT_MS = { h: 3_600_000, m: 60_000, s: 1000, ms: 1 };

export const rolloutHref = (id) => `rollouts/${id}`;
export const rolloutsHref = (path) => `rollouts${path && `?prefix=${path}`}`;
export const newestHref = (path) => `rollouts/newest${path && `?prefix=${path}`}`;

export const isActive = ({ State }) => State === "trying" || State === "confirming";

/** The single instance whose failure has ended a step, or undefined. */
export const culpritOf = ({ Cause, Failed, Index }) =>
  (Cause?.Kind === "instance-failed" && Index === 0 && Failed.length === 1
    ? Cause.Instance
    : undefined);

/** Convert a duration such as "2m0s". */
export const toMs = (text) =>
  [...text.matchAll(/([\d.]+)(ms|h|m|s)/g)]
    .reduce((sum, [, amount, unit]) => sum + amount * UNIT_MS[unit], 0);

/** "2m" for "2m0s". */
export const shortTime = (text) => text.replace(/(?<=[hm])(0m)?0s$/, "");

/** The time for which the present stage watches its instances. */
export const watchMs = ({ Index, Bake, Confirm = Bake }) => toMs(Index > 0 ? Confirm : Bake);

/** A rollout. Its field `nowMs` is the node's time, because the browser's clock may be wrong. */
export async function readRollout(id, withKeys = false) {
  const path = `rollouts/${id}?${OPTIONS}${withKeys ? "&keys" : ""}`;
  const { body, headers } = await request("GET", path, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  return { ...body, nowMs: Date.parse(headers.get("Date")) || Date.now() };
}

/** The rollouts that concern the keys below a path, newest first. */
export const readRollouts = async (path, limit) =>
  (await get(`rollouts?prefix=${path}&limit=${limit}&${OPTIONS}`)).Rollouts;

/** `verb` is "abort" or "promote". */
export const endRollout = (id, verb, reason) =>
  send("POST", `rollouts/${id}/${verb}`, { headers: headersFor(reason) });
