// A key's revision history, and the page for restoring a revision.

import { pathHeader } from "../keys/parts.js";
import { displayName, keyHref } from "../keys/paths.js";
import { writeKey } from "../keys/store.js";
import { isProblem, nullIf } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { navigate, reload } from "../lib/router.js";
import { actions, linkButton } from "../parts/form.js";
import { section } from "../parts/layout.js";
import { errorNotice, notice } from "../parts/notice.js";
import { releaseForm } from "../rollouts/release.js";
import { readRevisions, revisionContent, rollBackKey, valueRetention } from "./api.js";
import {
  changeAuthor, changeHref, changeReason, changeTime, keyDiffView, notVerified, retentionNotice,
} from "./parts.js";

const PAGE_ROWS = 8;

/** Return the URL of the page that restores a key to its value at `index`. */
export const restoreHref = (path, index) => keyHref(path, { do: "restore", revision: index });

/** Fetch the data for `revisionSection`, starting at index `start`. */
export async function loadRevisions(path, start) {
  const [page, kept] =
    await Promise.all([readRevisions(path, start, PAGE_ROWS + 1), valueRetention(path)]);
  return { ...page, kept, start };
}

/** Render a revision's author and time: "maria, 14:21". */
export function byline(revision) {
  if (!revision.Time) return changeTime(revision);
  const isUnverified = !revision.Actor && revision.Author !== "";
  return [changeAuthor(revision), isUnverified && [", ", notVerified()], ", ", changeTime(revision)];
}

/** Render the revision list. `selection.index` preserves the selection across refreshes. */
export function revisionSection({ entry, access, history }, context, selection) {
  const { revisions, next, start, kept } = history;
  if (revisions.length === 0) return null;
  // If there's another page, the last revision is only fetched as the base for a diff.
  const listed = next ? revisions.slice(0, -1) : revisions;
  const detail = h("div");
  const buttons = listed.map((revision, position) =>
    h("button", { type: "button", onclick: () => choose(position, true), autofocus: start && !position },
      h("span", revision.Time ? changeReason(revision) : "Oldest recorded value"),
      h("small",
        h("span", revision.Type === "delete" && "deleted by ", byline(revision)),
        Boolean(revision.Time) && h("span", `change ${revision.Index}`))));

  function choose(position, byUser) {
    buttons.forEach((button, other) => {
      button.ariaCurrent = other === position ? "true" : null;
    });
    const isCurrent = position === 0 && !start;
    fill(detail, revisionView(entry.path, revisions.slice(position), isCurrent, access.write));
    if (!byUser) return;
    selection.index = listed[position].Index;
    detail.scrollIntoView({ block: "nearest" });
  }
  choose(Math.max(0, listed.findIndex(({ Index }) => Index === selection.index)), false);

  const link = (label, first) => h("a", { href: keyHref(entry.path, { start: first }) }, label);
  const scope = context.history.valueRetention === "none" ? "" : displayName(entry.path);
  return section("Revision history", null,
    kept === "none" && retentionNotice(context, scope),
    h("div.revisions",
      h("div",
        h("ol", buttons.map((button) => h("li", button))),
        (start || next) && h("p.pager",
          start ? link("Back to latest") : h("span"),
          next && link("Older revisions", revisions.at(-1).Index))),
      detail));
}

function revisionView(path, [revision, earlier], isCurrent, canWrite) {
  const [after, before] = [revisionContent(revision), earlier && revisionContent(earlier)];
  const fullChangeLink = h("a", { href: changeHref(revision.Index) }, "View full change");
  const restore = (label, { Index }) => linkButton(label, restoreHref(path, Index));
  return [
    keyDiffView({ path, before, after },
      earlier ? "Before" : "No previous value recorded",
      revision.Time ? `After (${changeTime(revision)})` : "Oldest recorded value"),
    actions(
      Boolean(revision.Time) && fullChangeLink,
      canWrite && before?.value && restore("Restore previous value…", earlier),
      canWrite && !isCurrent && after?.value && restore("Restore this value…", revision)),
  ];
}

/** Render the restore page. Like any save, restoring fails if the key changes in the meantime. */
export async function restorePage(entry, index) {
  const { path, version, session } = entry;
  const [revision] = (await readRevisions(path, index, 1)).revisions;
  const after = revision && revisionContent(revision);
  if (!after?.value) {
    return pathHeader(path, "This value can't be restored because it was purged or not retained.",
      linkButton("View revisions", keyHref(path)));
  }
  // Only a rollback restores a TTL, but a write also works on a locked key and can use a rollout.
  const needsRollback = Boolean(after.expires || entry.deadline);
  const target = { To: revision.Index };
  const plan = await rollBackKey(path, { ...target, DryRun: true, Emergency: true }).catch((error) => error);
  const hasDoubts = isProblem(plan, "needs-force");
  if (plan.Expired?.length) {
    return pathHeader(path, "This value can't be restored because its TTL has ended.",
      linkButton("View revisions", keyHref(path)));
  }
  if (!plan.Keys && (after.expires || (needsRollback && !hasDoubts))) {
    return [pathHeader(path), errorNotice(plan, "This value can't be restored")];
  }
  const diff = { path, before: version ? { ...entry, expires: plan.Keys?.[0]?.OldExpires } : null, after };
  const view = keyDiffView(diff, "Current", "After restoring");
  const purpose = `Restored the value of change ${revision.Index}`;
  const done = () => navigate(keyHref(path), notice("good", "Restored", purpose));
  const conflict = () => reload(notice("warning", "Not restored: the key has just changed",
    "Review the updated diff and try again."));
  async function write(reason) {
    const isSaved = await (needsRollback && plan.Keys
      ? rollBackKey(path, { ...target, Seen: plan.Index }, reason || purpose).catch(nullIf(409))
      : writeKey({ ...entry, flags: after.flags }, after.value, reason || purpose));
    return view.isConnected && (isSaved ? done() : conflict());
  }
  const label = `Restore ${displayName(path)}`;
  return [
    pathHeader(path),
    h("div.task",
      h("h2", version ? "Restore this value?" : "Restore this key?"),
      h("p.quiet", "Revision: ", byline(revision), ".")),
    hasDoubts && notice("warning", "Check this before you continue", plan.problem.detail),
    session && notice("warning", "This key is locked by a session", "The session keeps its lock."),
    await releaseForm({ diffs: [diff], label, purpose, write, done, conflict }, view,
      linkButton("Cancel", keyHref(path))),
  ];
}
