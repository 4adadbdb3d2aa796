// Undoes one change, after the user has seen what this would do.

import { reasonFields, reasonInput } from "../keys/parts.js";
import { exactName, pathOfExact } from "../keys/paths.js";
import { schemaWarning } from "../keys/schema.js";
import { readKey, writeTogether } from "../keys/store.js";
import { toBytes, toLatin1 } from "../lib/bytes.js";
import { h } from "../lib/dom.js";
import { go, reload } from "../lib/router.js";
import { counted } from "../lib/words.js";
import { actions, form, linkButton } from "../parts/form.js";
import { pageHead, section } from "../parts/layout.js";
import { failure, notice } from "../parts/notice.js";
import { merge } from "../values/diff.js";
import { changeFacts, changeHref, differenceList, keyLink, textIn, when, who, why } from "./parts.js";
import { differenceOf, planRevert, readRevisions, revert } from "./record.js";

const COMBINED_KEYS_MAX = 20;
const TITLES = ["Now", "After the revert"];

export async function revertPage(change) {
  const content = await choices(change).catch((error) => {
    if (!error.status) throw error;
    return failure(error, "This change can't be reverted");
  });
  return [
    pageHead("Revert this change?", [who(change), `, ${when(change)}: `, why(change)]),
    h("div.with-aside",
      h("div", content),
      h("div", h("h2", "The change that you revert"), changeFacts(change))),
  ];
}

async function choices(change) {
  let changedSince = null;
  const plan = await planRevert(change.Index, false).catch((error) => {
    if (!error.problem?.type.endsWith("changed-since")) throw error;
    changedSince = error.problem.keys.map(pathOfExact);
    return planRevert(change.Index, true);
  });
  if (plan.Count === 0) {
    return notice("good", "There is nothing to revert", "Its keys already have their old values.");
  }
  if (!changedSince) return revertForm(change, plan, false);
  const [later, combined] =
    await Promise.all([Promise.all(changedSince.map(laterChange)), combine(change, plan)]);
  return [
    notice("warning", `${later.length > 1 ? "Some of its keys have" : "A key has"} changed since`,
      combined
        ? "The later changes are in other lines, so they can stay."
        : "A revert also drops what was saved later in these keys.",
      later),
    combined && section("Undo only this change", null, combinedForm(change, combined)),
    section(combined ? "Or drop the later changes, too" : "Revert anyway", null,
      revertForm(change, plan, true)),
  ];
}

async function laterChange(path) {
  const [newest] = (await readRevisions(path, null, 1)).revisions;
  return h("p", keyLink(path), newest
    && [", last by ", who(newest), `, ${when(newest)}: `, why(newest)]);
}

/** `submit(reason)` returns the index of the new change, or null if the keys have changed. */
function confirmation(change, differences, control, submit) {
  const reason = reasonInput();
  async function run() {
    const index = await submit(reason.value.trim());
    // The user may have left the page while the request was on its way.
    if (!reason.isConnected) return null;
    if (!index) {
      return reload(notice("warning", "Not reverted: a key has just changed",
        "This page now shows the new difference."));
    }
    return go(changeHref(index),
      notice("good", "Reverted", "The revert is a change of its own, so you can undo it, too."));
  }
  return form(run, differences, reasonFields(reason, "Reason for the revert"),
    actions(control, linkButton("Cancel", changeHref(change.Index))));
}

function revertForm(change, plan, isForced) {
  const keys = counted(plan.Count, "key");
  const control = isForced
    ? h("button.button.bad", `Revert ${keys} and drop the later changes`)
    : h("button.primary", `Revert ${keys}`);
  const differences = [
    schemaWarning(plan.Warnings),
    differenceList(plan.Keys.map(differenceOf), TITLES, plan.Count),
  ];
  return confirmation(change, differences, control, async (reason) => {
    // A forced revert checks nothing, so it could drop a change that the user has not seen.
    const now = isForced ? await planRevert(change.Index, true) : plan;
    if (JSON.stringify(now.Keys) !== JSON.stringify(plan.Keys)) return null;
    try {
      const done = await revert(change.Index, isForced, reason);
      return done.Count > 0 ? done.Index : null;
    } catch (error) {
      if (error.status === 409 && !error.problem?.type.endsWith("protected")) return null;
      throw error;
    }
  });
}

const combinedForm = (change, differences) =>
  confirmation(change, differenceList(differences, TITLES),
    h("button.primary", "Revert and keep the later changes"),
    (reason) => writeTogether(differences, reason || `Reverted change ${change.Index}`));

/**
 * Take a change out of the present values, line by line. Return differences with the `version` of
 * each key, or null if a later change has touched the same lines.
 */
async function combine(change, plan) {
  if (change.More || change.Keys.length > COMBINED_KEYS_MAX) return null;
  const planned = new Set(plan.Keys.map(({ Key }) => Key));
  const made = change.Keys.filter(({ Key }) => planned.has(Key)).map(differenceOf);
  if (made.length !== plan.Count || made.some(({ path }) => exactName(path) === null)) return null;
  const found = await Promise.all(made.map(async ({ path, before, after }) => {
    const entry = await readKey(path);
    const now = entry.version ? entry : null;
    const result = (content) => ({ path, version: entry.version, before: now, after: content });
    if (isSame(now, after)) return result(before);
    const texts = [after, before, now].map(textIn);
    const merged = texts.includes(null) || before.flags !== after.flags ? null : merge(...texts);
    return merged === null ? null : result({ value: toBytes(merged), flags: now.flags });
  }));
  return found.includes(null) || found.every(({ after }) => !after) ? null : found;
}

const isSame = (one, other) =>
  (one?.value && other?.value
    ? one.flags === other.flags && toLatin1(one.value) === toLatin1(other.value)
    : one === other);
