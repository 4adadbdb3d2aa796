// Plans and submits changes through POST /v1/rollouts, like `kvorum apply`.

import { isSameContent, parseDiff } from "../history/api.js";
import { ancestry, decodeKey, encodeExactKey, parentPath } from "../keys/paths.js";
import { exactJson, listFolder, readKey, reasonHeaders } from "../keys/store.js";
import { get, isProblem, nullIf, send } from "../lib/api.js";
import { toBase64 } from "../lib/bytes.js";

/** HTTP statuses that aren't worth retrying. */
const PERMANENT_STATUSES = [400, 403, 404, 413, 422, 501];
/** Replaces the server's message, which suggests CLI flags. */
const NO_INSTANCES =
  "no instances are available as canaries (they must be healthy and not in another rollout)";

const whyNoCanaries = ({ overrides }) =>
  (overrides
    ? `the keys are overridden in ${overrides.join(", ") || "another prefix"}, so no instance can test them until the overrides are deleted or expire`
    : NO_INSTANCES);

/** Fetch the protection rules that overlap a prefix, longest prefix first. */
export const readProtections = async (path) =>
  (await get(`protections?prefix=${path}&consistency=available`)).Protections
    .sort((rule, other) => other.Prefix.length - rule.Prefix.length);

/** Return the deepest folder that contains every key, or an empty string. */
export const commonFolder = (diffs) =>
  ancestry(diffs[0]?.path).findLast((folder) =>
    folder.endsWith("/") && diffs.every(({ path }) => path.startsWith(folder))) ?? "";

/** Return the outermost list whose items include `folder` or one of its parents, or null. */
async function enclosingList(folder) {
  for (const list of ancestry(folder).filter((path) => /\/\d+\/$/.test(path)).map(parentPath)) {
    const { entries: [first] } = await listFolder(list, `${list}0/`, 1);
    if (first?.path === `${list}0/`) return list;
  }
  return null;
}

export async function propose(diffs, fields, reason) {
  const Keys = diffs.map(({ path, after }) =>
    ({ Key: decodeKey(path), New: after && toBase64(after.value), Flags: after?.flags }));
  const sendTo = (prefix) => send("POST", "rollouts", {
    body: exactJson({ Prefix: decodeKey(prefix), Keys, ...fields }),
    headers: reasonHeaders(reason),
    changes: !fields.DryRun,
  });
  // A rollout only notices that an item has moved if its prefix contains the whole list. But if an
  // item has its own permissions or protection rule, its number is a name.
  const folder = commonFolder(diffs);
  const list = await enclosingList(folder).catch(nullIf(403));
  return sendTo(list ?? folder).catch((error) => {
    if (list && (error.status === 403 || isProblem(error, "protected"))) return sendTo(folder);
    throw error;
  });
}

function findBlocker(diffs) {
  if (diffs.length === 0) return "the change is too large";
  if (!commonFolder(diffs)) return "the change isn't contained in a single folder";
  if (diffs.some(({ path }) => decodeKey(path) === null)) return "a key name isn't valid UTF-8";
  return diffs.some(({ before, after }) => after && (before?.deadline || after.expires))
    && "the key would lose its TTL";
}

/** Return whether any instance, healthy or not, uses these keys. Assume so on transient errors. */
function hasInstances(diffs) {
  const keys = diffs.length > 1 ? `prefix=${commonFolder(diffs)}` : `key=${diffs[0].path}`;
  return get(`clients?${keys}`).then(
    // A "fetched" client reads keys without reporting its health, so it isn't an instance.
    ({ Clients }) => Clients.some(({ State }) => State !== "fetched"),
    ({ status }) => !PERMANENT_STATUSES.includes(status));
}

/**
 * Use a dry run to determine how a change can be applied. This only throws for an invalid token.
 *
 * @returns {Promise<any>} `{ plan, violations, rule, isProtected, needsEmergency }`, plus:
 * - `blocker`: why a rollout can't start, if it can't.
 * - `prefersRollout`: whether a rollout should be the default action. This remains true for a blocked
 *   rollout if the error is transient or the keys have instances.
 * - `isUnused`: whether the rollout is blocked and the keys have no instances.
 * - `unregistered`: process names, if only unregistered processes read the keys.
 * - `denied`: if there are no canaries, messages about processes that aren't allowed to report.
 */
export async function planRelease(diffs) {
  const blocker = findBlocker(diffs);
  if (blocker) return { blocker, isUnused: diffs.length > 0 && !await hasInstances(diffs) };
  // Force and Repair are among the rollout form's options, so the form must still appear.
  const dryRun = (Steps, more = {}) =>
    propose(diffs, { Steps, DryRun: true, ...more }, more.Repair && "preview").catch((error) => {
      const option = isProblem(error, "reports-denied") ? "Force" : isProblem(error, "group-failing") && "Repair";
      if (!option || more[option]) throw error;
      return dryRun(Steps, { ...more, [option]: true });
    });
  const rule = (await readProtections(commonFolder(diffs)).catch(() => []))
    .find(({ Prefix }) => diffs.some(({ path }) => path.startsWith(encodeExactKey(Prefix))));
  let isProtected = Boolean(rule);
  try {
    // A protection rule may exist even if the token can't read it. In that case, retry with no
    // steps, which tells the server to use the rule's steps.
    const plan = await dryRun(rule ? [] : ["1"]).catch((error) => {
      if (rule || !isProblem(error, "protected")) throw error;
      isProtected = true;
      return dryRun([]);
    });
    isProtected = Boolean(plan.Steps);
    if (!plan.Instances) return { plan, isProtected, blocker: "no instances would be affected" };
    return { plan, rule, isProtected, needsEmergency: isProtected, prefersRollout: true };
  } catch (error) {
    // Rethrow, or the form would only offer a direct write after the user signs in again.
    if (error.denied === "unknown-token") throw error;
    const hasNoCanaries = isProblem(error, "no-instances");
    const isNotSetUp = hasNoCanaries || isProblem(error, "values-not-kept");
    const isPermanent = isNotSetUp || PERMANENT_STATUSES.includes(error.status);
    const denied = error.problem?.denied;
    const prefersRollout = !isPermanent || denied?.length > 0 || await hasInstances(diffs);
    return {
      plan: error.status === 409 && !isProtected ? await dryRun([]).catch(() => null) : null,
      violations: error.problem?.violations,
      unregistered: error.problem?.unregistered,
      denied,
      rule,
      isProtected,
      needsEmergency: isProtected,
      blocker: hasNoCanaries ? whyNoCanaries(error.problem) : error.message,
      prefersRollout,
      isUnused: isNotSetUp && !prefersRollout,
    };
  }
}

/**
 * Submit a change with additional request `fields`, and return the rollout.
 *
 * Return null if a key no longer matches its `before`. Leave `before` undefined to skip that check.
 */
export async function submitChange(diffs, fields, reason) {
  const plan = await propose(diffs, { ...fields, DryRun: true }, reason);
  const stored = new Map(plan.Keys.map(parseDiff).map(({ path, before }) => [path, before]));
  for (const { path, before } of diffs.filter((diff) =>
    diff.before !== undefined)) {
    // Dry runs omit large values, so fetch those separately.
    if (!stored.has(path) && plan.Keys.length < plan.Count) {
      const entry = await readKey(path);
      stored.set(path, entry.version ? entry : null);
    }
    if (stored.has(path) && !isSameContent(stored.get(path), before)) return null;
  }
  // `Seen` makes the server reject the change if there's been a write since the dry run.
  return propose(diffs, { ...fields, Seen: plan.Index }, reason);
}
