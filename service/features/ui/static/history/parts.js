// Shared components for displaying a change's author, time, reason, and diff.

import { displayName, keyHref } from "../keys/paths.js";
import { DEFAULT_AUTHOR } from "../lib/author.js";
import { h, svg } from "../lib/dom.js";
import { formatSize, formatTimestamp, pluralize } from "../lib/format.js";
import { command, shellQuote } from "../parts/command.js";
import { detailList, muted } from "../parts/layout.js";
import { notice } from "../parts/notice.js";
import { rolloutHref } from "../rollouts/api.js";
import { isDeclaredSecret } from "../values/declared-secrets.js";
import { diffView } from "../values/diff-view.js";
import { decodeText } from "../values/formats.js";
import { isItemValue } from "../values/secret-items.js";
import { areBooleans, concealed, lineMasks, looksSecret, partlyConcealed } from "../values/secrets.js";

export const DIFFS_MAX = 20;
const UNVERIFIED = "This name was supplied by the client.";

export const changeHref = (index) => `changes/${index}`;
export const revertHref = (index) => `changes/${index}?do=revert`;

export const changeLink = (index) => h("a", { href: changeHref(index) }, `change ${index}`);

/** Label and truncate accessor IDs in a message so that they aren't mistaken for secrets. */
export const shortenAccessors = (text) =>
  text.replace(/token ([\da-f]{8})-[\da-f-]{27}/g, "token with accessor ID $1…");

const capitalize = (text) => text[0].toUpperCase() + text.slice(1);

/** Render a change's summary, linking to its rollout or the change that it reverted. */
export function changeSummary({ Summary, Emergency, Reverts, Rollout }) {
  if (Emergency) return h("strong", untrusted(Summary));
  if (Rollout) {
    return h("a", { href: rolloutHref(Rollout) }, untrusted(capitalize(Summary)));
  }
  return Reverts ? ["reverted ", changeLink(Reverts)] : untrusted(Summary);
}

export const notVerified = () => h("span.explained", { title: UNVERIFIED }, "not verified");

/** Isolate client-supplied text so that bidi control characters can't affect its surroundings. */
export const untrusted = (text) => h("bdi", text);

export const changeTime = ({ Time }, style) =>
  (Time ? formatTimestamp(Date.parse(Time), style) : "before history was recorded");

const tokenName = ({ Description, Accessor }) => untrusted(Description || Accessor.slice(0, 8));

/** Render an SSO-verified name. The check mark is an SVG so that a name can't spoof it. */
export const verifiedName = ({ Description, AuthMethod }) =>
  h("span.verified", { title: `Verified by auth method ${AuthMethod}.` },
    untrusted(Description),
    svg("svg", { viewBox: "-7 -7 14 14", role: "img", "aria-label": "verified" },
      svg("circle", { r: 6.5 }), svg("path", { d: "M-3 0l2 2.3L3-2.3" })));

const actorName = (actor) => (actor.AuthMethod ? verifiedName(actor) : tokenName(actor));

export const claimedName = (name) =>
  h("q.explained", { title: `Not verified. ${UNVERIFIED}` }, untrusted(name));

/** Render a change's author. Clients can claim any name, so the token is shown next to it. */
export function changeAuthor({ Actor, Author, Address }) {
  // Changes without a client address come from the cluster itself, so the author is trusted.
  if (Author && !Address) return [untrusted(Author), Actor && muted(" (", actorName(Actor), ")")];
  if (Actor?.AuthMethod) return verifiedName(Actor);
  if (!Actor) return Author ? claimedName(Author) : untrusted(Address || "the cluster");
  if (!Author) return tokenName(Actor);
  const names = [claimedName(Author), tokenName(Actor)];
  const [first, second] = Author === DEFAULT_AUTHOR ? names.toReversed() : names;
  return [first, muted(" (", second, ")")];
}

export function changeReason({ Reason, Summary, Emergency }) {
  if (Reason && Emergency) return [h("strong", "Emergency: "), untrusted(Reason)];
  const summary = Summary && untrusted(capitalize(Summary));
  return Reason ? untrusted(Reason) : summary ?? muted("No reason given");
}

export function changeDetails(change) {
  const { Actor, Author, Address, Reason, Summary, Index, Prefix } = change;
  const authorLink =
    h("a", { href: `changes?author=${encodeURIComponent(Author)}` }, untrusted(Author));
  return detailList({
    Change: Index,
    Reason: Reason ? untrusted(Reason) : muted("No reason given"),
    ...(Summary && { Summary: changeSummary(change) }),
    ...(Prefix && { Prefix: untrusted(Prefix) }),
    Time: changeTime(change, "medium"),
    ...(Actor && {
      [Actor.AuthMethod ? "Verified" : "Token"]:
        [actorName(Actor), h("br"), h("small", `accessor ID ${Actor.Accessor}`)],
    }),
    ...(Author && { Author: [authorLink, h("br"), h("small", `Not verified. ${UNVERIFIED}`)] }),
    ...(Address && { Address }),
  });
}

export const keyLink = (path) => h("a.key", { href: keyHref(path) }, displayName(path));

/** Decode a `{ value, flags }` object as text. Return null if it's missing, binary, or purged. */
export const contentText = (content) => (content?.value ? decodeText(content.value) : null);

/** Return whether a key's value should be masked. See secret-items.js for `isSecretItem`. */
export const holdsSecret = (path, text, isSecretItem = isItemValue(path)) =>
  isDeclaredSecret(path)
  || (!areBooleans([text]) && (isSecretItem || looksSecret(displayName(path), text)));

/** An edit's new content has no `isSecretItem` of its own, so it follows the old content. */
function hasSecretItem({ path, before, after }) {
  const known = [before, after].map((content) => content?.isSecretItem);
  return isItemValue(path) && (known.includes(true) || !known.includes(false));
}

export function isSecret(diff) {
  const texts = [diff.before, diff.after].map(contentText);
  if (areBooleans(texts)) return diff.secret || isDeclaredSecret(diff.path);
  return diff.secret || texts.some((text) => holdsSecret(diff.path, text, hasSecretItem(diff)));
}

/** Say when content expires, or that it doesn't although the other side of its diff does. */
export function ttlNote(content, other) {
  if (!content.expires) return Boolean(other?.expires) && "no TTL";
  return `expires ${formatTimestamp(Date.parse(content.expires), "medium")}`;
}

/** Describe what a text diff can't show, such as binary data or changed flags. */
function contentNote(content, other) {
  if (!content) return "key doesn't exist";
  if (!content.value) return "value purged or not retained";
  return [
    contentText(content) === null && `binary, ${formatSize(content.value.length)}`,
    content.value.length === 0 && "empty",
    other?.value && other.flags !== content.flags && `flags ${content.flags}`,
    ttlNote(content, other),
  ].filter(Boolean).join(", ");
}

/** Render a key's diff side by side. `before` is undefined if the old value is unknown. */
export function keyDiffView(diff, beforeTitle, afterTitle) {
  const { path, before, after, secret } = diff;
  const title = (text, content, other) => {
    const note = content !== undefined && contentNote(content, other);
    return [text, Boolean(note) && muted(` · ${note}`)];
  };
  const [oldText, newText] = [contentText(before) ?? "", contentText(after) ?? ""];
  const view = (masks) =>
    diffView(title(beforeTitle, before, after), oldText, title(afterTitle, after, before), newText, masks);
  if (!(oldText || newText) || !isSecret(diff)) return h("div", view());
  const isWhollySecret = secret || isDeclaredSecret(path) || hasSecretItem(diff);
  const masks = isWhollySecret ? null : lineMasks(displayName(path), [oldText, newText]);
  return h("div",
    masks ? partlyConcealed(view(masks), view()) : concealed("Show diff", view()));
}

/**
 * Render the first few diffs out of `count` keys. `isTruncated` means that `count` is a lower
 * bound.
 */
export function diffList(diffs, titles, count = diffs.length, isTruncated = false) {
  const shown = diffs.slice(0, DIFFS_MAX);
  const rest = pluralize(count - shown.length, "more key");
  return h("div.differences",
    shown.map((diff) =>
      [h("p.differing", keyLink(diff.path)), keyDiffView(diff, ...titles)]),
    (count > shown.length || isTruncated) && h("p.hint", `And ${isTruncated ? "over " : ""}${rest}.`));
}

/** Explain how to enable value retention for the prefix `name`, or for all keys by default. */
export function retentionNotice({ acl }, name = "") {
  return notice("warning", `Previous values aren't retained${name ? " for this key" : ""}`,
    "The history records who changed a key and when, but can't show or restore its previous values.",
    [
      h("p", `To start retaining them, run this${acl.enabled ? " with a management token" : ""}:`),
      command(`kvorum retention --keep-values ${shellQuote(name)}`),
      !name && h("p", "This also retains old secrets. Add ", h("code", "--drop-values PREFIX"),
        " for each prefix that contains secrets."),
    ]);
}
