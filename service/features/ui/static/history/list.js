// The filterable change history and the overview's list of recent changes.

import { isAnonymous, signInPage } from "../access/sign-in.js";
import { displayName, encodeKey, pathInQuery } from "../keys/paths.js";
import { h } from "../lib/dom.js";
import { formatDuration, pluralize } from "../lib/format.js";
import { navigate } from "../lib/router.js";
import { field, form, input, linkButton } from "../parts/form.js";
import { muted, pageHeader, section, separated } from "../parts/layout.js";
import { errorNotice } from "../parts/notice.js";
import { rolloutsHref } from "../rollouts/api.js";
import { prefixLink } from "../rollouts/parts.js";
import { changes as changedLines, splitLines } from "../values/diff.js";
import { NAMED_KEYS_MAX, changeFilter, parseDiff, readChanges } from "./api.js";
import { autoRefresh } from "./auto-refresh.js";
import {
  changeAuthor, changeHref, changeLink, changeSummary, changeTime, contentText, isSecret, keyLink,
  retentionNotice, revertHref, ttlNote, untrusted,
} from "./parts.js";

const LATEST_ROWS = 5;
const PAGE_ROWS = 50;
const COMPARED_CHARACTERS_MAX = 2000;
const SHORT_LINE = /^.{1,40}$/;

/** Return the URL of the change history for a prefix. */
export function changesHref(path, author, start) {
  const parameters = Object.entries({ prefix: path, author: encodeURIComponent(author ?? ""), start })
    .filter(([, value]) => value).map((pair) => pair.join("="));
  return ["changes", parameters.join("&")].filter(Boolean).join("?");
}

/** Render recent changes, loading them in the background so an outage can't block the overview. */
export function latestChanges(route) {
  const filter = changeFilter("");
  const list = h("div", { "aria-busy": "true" });
  autoRefresh(route, filter, () => readChanges(filter, null, LATEST_ROWS), changeList)
    .catch((error) => errorNotice(error, "Couldn't load changes"))
    .then((content) => {
      list.append(content);
      list.ariaBusy = "false";
    });
  return section("Recent changes", h("a", { href: "changes" }, "All changes"),
    valuesNotice(route.context), list);
}

export async function listPage(route) {
  const { query, context } = route;
  const [path, author] = [pathInQuery("prefix") ?? "", query.get("author") ?? ""];
  const [filter, start] = [changeFilter(path, author), query.get("start")];
  const load = () => readChanges(filter, start, PAGE_ROWS);
  const link = (label, first) => h("a", { href: changesHref(path, author, first) }, label);
  const draw = (page) => [
    changeList(page),
    h("p.pager",
      start ? link("Back to latest") : h("span"),
      page.next && link("Older changes", page.next)),
  ];
  if (isAnonymous(context) && (await readChanges(changeFilter(""), null, 1)).changes.length === 0) {
    return signInPage();
  }
  return [
    pageHeader("Change history", [
      "Revert undoes a single change and keeps later ones. You'll review a diff first.",
      context.acl.enabled && " Results are filtered by your token's permissions.",
    ], linkButton("Rollouts", rolloutsHref(path))),
    valuesNotice(context),
    filterForm(path, author),
    start ? draw(await load()) : await autoRefresh(route, filter, load, draw),
  ];
}

const valuesNotice = (context) => context.history.valueRetention === "none" && retentionNotice(context);

function filterForm(path, author) {
  const prefix = input({ value: displayName(path), placeholder: "All keys" });
  const name = input({ value: author, placeholder: "All authors" });
  // Display names escape some bytes, so reuse the original path if the field wasn't edited.
  const typedPath = () => (prefix.value === displayName(path) ? path : encodeKey(prefix.value));
  return h("div.filter", form(() => navigate(changesHref(typedPath(), name.value.trim())),
    h("div.inline",
      field("Key prefix", prefix),
      field("Author", name),
      h("button", "Filter"))));
}

export function changeList({ changes }) {
  if (changes.length === 0) return h("p.empty", "No changes to show.");
  const reverts = new Map(changes.map((change) => [change.Reverts, change.Index]));
  return h("ol.changes", changes.map((change) => row(change, reverts.get(change.Index))));
}

/** Render a change. `revertIndex` is the index of the change that reverted it, if any. */
function row(change, revertIndex) {
  const { Index, Kind, Reason, Summary, Time, Emergency, Rollout } = change;
  const name = `Change ${Index}`;
  function showAge({ target }) {
    target.title = `${formatDuration(Math.max(1000, Date.now() - Date.parse(Time)))} ago`;
  }
  return h("li",
    h("time", { onpointerenter: Time && showAge }, changeTime(change)),
    h("div",
      h("p", Kind === "keys" ? [changeAuthor(change), " ", keySummary(change)] : eventSummary(change)),
      Boolean(Reason) && h("p.reason", "“", untrusted(Reason), "”"),
      Kind === "keys" && Summary
        && h("p.reason", Emergency ? "This was an " : !Rollout && "This ", changeSummary(change), "."),
      revertIndex && h("p.reason", h("strong", "Reverted"), " by ", changeLink(revertIndex), ".")),
    h("div.actions",
      h("a", { href: changeHref(Index) }, name),
      Kind === "keys"
        && h("a", { href: revertHref(Index), "aria-label": `Revert: ${name}` }, "Revert")));
}

/** Describe a history entry that has no keys, such as a schema update or rollout event. */
function eventSummary(change) {
  const { Prefix, Actor, Author, Address } = change;
  if (!Prefix) return [changeAuthor(change), ": ", changeSummary(change)];
  const hasAuthor = Boolean(Actor || Author || Address);
  return [hasAuthor && [changeAuthor(change), " in "], prefixLink(change), ": ", changeSummary(change)];
}

const verbOf = ({ Old, New }) =>
  (New === null && "deleted") || (Old === null && "created") || "changed";

/** Summarize the affected keys: "changed a, b and 4 more keys; deleted c". */
export function keySummary({ Keys, More }) {
  const groups = [...Map.groupBy(Keys, verbOf)];
  const namedMax = Math.ceil(NAMED_KEYS_MAX / groups.length);
  const phrase = ([verb, keys]) => [
    `${verb} `,
    separated(keys.slice(0, namedMax).map(parseDiff)
      .map((diff) => [keyLink(diff.path), inlineDiff(diff), inlineTtl(diff)])),
    keys.length > namedMax && ` and ${pluralize(keys.length - namedMax, "more key")}`,
  ];
  return [separated(groups.map(phrase), "; "), More && "; more keys not shown"];
}

function inlineTtl({ before, after }) {
  const note = after && ttlNote(after, before);
  return note && muted(` (${note})`);
}

/** Render an inline diff such as "20 → 48" if only one short line changed. */
function inlineDiff(diff) {
  const values = [diff.before, diff.after].map(contentText);
  const isSmall = (text) => text && text.length <= COMPARED_CHARACTERS_MAX;
  if (!values.every(isSmall) || isSecret(diff)) return null;
  const [before, after] = values.map(splitLines);
  const [hunk, other] = changedLines(before, after);
  if (!hunk || other) return null;
  const texts =
    [before.slice(hunk.start, hunk.end), hunk.added].map((lines) => lines.join("").trim());
  if (!texts.every((text) => SHORT_LINE.test(text))) return null;
  return [" ", h("span.brief", separated(texts.map((text) => h("code", untrusted(text))), " → "))];
}
