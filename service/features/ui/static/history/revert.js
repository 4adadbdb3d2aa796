// Page for previewing and reverting a change.

import { applicationHref, applicationPaths } from "../application/api.js";
import { decodeKey, displayName, encodeExactKey } from "../keys/paths.js";
import { readKey, writeAtomically } from "../keys/store.js";
import { isProblem } from "../lib/api.js";
import { toBytes } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { pluralize } from "../lib/format.js";
import { navigate, reload } from "../lib/router.js";
import { linkButton } from "../parts/form.js";
import { pageHeader, section } from "../parts/layout.js";
import { errorNotice, notice } from "../parts/notice.js";
import { releaseForm } from "../rollouts/release.js";
import { merge } from "../values/diff.js";
import { isSameContent, parseDiff, planRevert, readRevisions, revert } from "./api.js";
import {
  changeAuthor, changeDetails, changeHref, changeReason, changeTime, contentText, diffList, keyLink,
} from "./parts.js";

const MERGED_KEYS_MAX = 20;
const TITLES = ["Current", "After revert"];

export async function revertPage(change) {
  const content = await revertOptions(change).catch((error) => {
    if (!error.status) throw error;
    return errorNotice(error, "This change can't be reverted");
  });
  return [
    pageHeader("Revert this change?",
      [changeAuthor(change), `, ${changeTime(change)}: `, changeReason(change)]),
    h("div.with-aside",
      h("div", content),
      h("div", h("h2", "Original change"), changeDetails(change))),
  ];
}

async function revertOptions(change) {
  let changedSince = /** @type {string[] | null} */ (null);
  let doubts = "";
  const plan = await planRevert(change.Index, false).catch((error) => {
    if (isProblem(error, "needs-force")) doubts = error.problem.detail;
    else if (isProblem(error, "changed-since")) changedSince = error.problem.keys.map(encodeExactKey);
    else if (!isProblem(error, "already-reverted")) throw error;
    return planRevert(change.Index, true);
  });
  if (plan.Count === 0) {
    return expiredNotice(plan)
      || notice("good", "Nothing to revert", "The keys already have their previous values.");
  }
  if (doubts) {
    return [
      notice("warning", "Check this revert before you continue", doubts),
      await revertForm(change, plan, " anyway"),
    ];
  }
  if (!changedSince) return revertForm(change, plan, "");
  const [later, mergedDiffs] =
    await Promise.all([Promise.all(changedSince.map(laterChange)), mergeRevert(change, plan)]);
  return [
    notice("warning", `${later.length > 1 ? "Some keys were" : "A key was"} modified after this change`,
      mergedDiffs
        ? "The later changes affect different lines, so you can keep them."
        : "Reverting will discard the later changes to these keys.",
      later),
    mergedDiffs && section("Revert only this change", null, await mergedForm(change, mergedDiffs)),
    section(mergedDiffs ? "Or discard later changes too" : "Revert anyway", null,
      await revertForm(change, plan, " and discard later changes")),
  ];
}

const expiredNotice = ({ Expired }) =>
  Expired && notice("warning", "Expired values aren't restored",
    `The previous TTL has ended for ${Expired.length > 1
      ? pluralize(Expired.length, "key") : displayName(encodeExactKey(Expired[0]))}.`);

async function laterChange(path) {
  const [newest] = (await readRevisions(path, null, 1)).revisions;
  return h("p", keyLink(path), newest
    && [", last modified by ", changeAuthor(newest), `, ${changeTime(newest)}: `, changeReason(newest)]);
}

/**
 * Render the confirmation form.
 *
 * @param options Passed to `releaseForm`.
 * @param submit Takes the reason and returns the new change's index, or null on a conflict.
 */
function confirmation(change, view, options, submit) {
  const conflict = () => reload(notice("warning", "Not reverted: a key has just changed",
    "Review the updated diff and try again."));
  const done = (index) => navigate(changeHref(index), notice("good", "Reverted",
    "The revert is recorded as a new change, so you can undo it.", applicationLink(change)));
  async function write(reason) {
    const index = await submit(reason);
    // The user may have navigated away during the request.
    return view.isConnected && (index ? done(index) : conflict());
  }
  const purpose = `Reverted change ${change.Index}`;
  return releaseForm({ ...options, purpose, write, done, conflict }, view,
    linkButton("Cancel", changeHref(change.Index)));
}

/** Link to the most specific application that the change affects, loaded in the background. */
function applicationLink({ Keys }) {
  const element = h("div.actions");
  applicationPaths().then((paths) => {
    const path = paths.findLast((folder) =>
      Keys.some(({ Key }) => encodeExactKey(Key).startsWith(folder)));
    if (!path) return;
    element.append(linkButton(`Back to ${displayName(path)}`, applicationHref(path), "primary"));
  });
  return element;
}

function describeRevert({ Index }, diffs, { Count: count, Expired }) {
  const keys = diffs.length === 1 && count === 1
    ? displayName(diffs[0].path) : pluralize(count, "key");
  return diffs.length === count && diffs.every(({ after }) => after === null)
    ? `This deletes ${keys}${Expired ? "" : `, which did not exist before change ${Index}`}.`
    : `This restores ${keys} to ${count === 1 ? "its" : "their"} state before change ${Index}.`;
}

/** Render the form. `forcedSuffix` ends the button's label if the revert overrides a conflict. */
function revertForm(change, plan, forcedSuffix) {
  const isForced = Boolean(forcedSuffix);
  const { Count, Emergency } = plan;
  const diffs = plan.Keys.map(parseDiff);
  const options = {
    undo: describeRevert(change, diffs, plan),
    diffs: diffs.length === Count ? diffs : [],
    label: `Revert ${pluralize(Count, "key")}${forcedSuffix}`,
    isDangerous: isForced,
    needsEmergency: Boolean(Emergency),
    warnings: plan.Warnings,
  };
  const view = h("div", expiredNotice(plan), diffList(diffs, TITLES, Count));
  return confirmation(change, view, options, async (reason) => {
    try {
      // A forced revert skips conflict checks, so make sure the user has seen the latest diff.
      const current = isForced ? await planRevert(change.Index, true) : plan;
      if (JSON.stringify(current.Keys) !== JSON.stringify(plan.Keys)) return null;
      const done = await revert({ Index: change.Index, Force: isForced, Emergency }, reason);
      return done.Count > 0 ? done.Index : null;
    } catch (error) {
      if (error.status === 409 && !isProblem(error, "protected")) return null;
      throw error;
    }
  });
}

const mergedForm = (change, diffs) =>
  confirmation(change, diffList(diffs, TITLES),
    {
      diffs,
      undo: `This removes only change ${change.Index} from the current values.`,
      label: "Revert and keep later changes",
    },
    (reason) => writeAtomically(diffs, reason || `Reverted change ${change.Index}`));

/**
 * Remove a change from the current values with a three-way merge.
 *
 * @returns Diffs that include each key's `version`, or null if they can't be merged.
 */
async function mergeRevert(change, plan) {
  if (change.More || change.Keys.length > MERGED_KEYS_MAX) return null;
  const planned = new Set(plan.Keys.map(({ Key }) => Key));
  const original = change.Keys.filter(({ Key }) => planned.has(Key)).map(parseDiff);
  if (original.length !== plan.Count) return null;
  // The merged values are written in a transaction, which can't set a TTL.
  if ([...change.Keys, ...plan.Keys].some(({ OldExpires }) => OldExpires)) return null;
  if (original.some(({ path }) => decodeKey(path) === null)) return null;
  const results = await Promise.all(original.map(async ({ path, before, after }) => {
    const entry = await readKey(path);
    const current = entry.version ? entry : null;
    const result = (content) => ({ path, version: entry.version, before: current, after: content });
    if (isSameContent(current, after)) return result(before);
    const texts = [after, before, current].map(contentText);
    const merged = texts.includes(null) || before.flags !== after.flags ? null : merge(...texts);
    return merged === null ? null : result({ value: toBytes(merged), flags: current.flags });
  }));
  return results.includes(null) || results.every(({ after }) => !after) ? null : results;
}
