// Renders the `Incident` field of /v1/clients. Its suspects are the changes that the server thinks
// may have caused the failure.

import {
  changeAuthor, changeHref, changeReason, changeTime, revertHref, untrusted,
} from "../history/parts.js";
import { h } from "../lib/dom.js";
import { pluralize } from "../lib/format.js";
import { linkButton } from "../parts/form.js";
import { separated } from "../parts/layout.js";
import { rolloutLink } from "../rollouts/parts.js";

const NAMED_KEYS_MAX = 3;
const LATER_CHANGES_MAX = 5;

/** Return " since 14:02", or an empty string if the start time is unknown. */
export const formatSince = (incident) =>
  (incident?.Since ? ` since ${changeTime({ Time: incident.Since })}` : "");

/**
 * Render the summary, suspects, and later changes. `kind` styles a lone suspect's revert button.
 */
export function incidentDetails(incident, kind = null) {
  const { Cause, Summary, Suspects, LaterChanges, HealthyPeers, More, LastChange, Rollout } = incident;
  function action({ Index, Writable, Expired }) {
    // If other instances are healthy with this change, suggest reviewing it instead of reverting.
    // A revert can't restore expired keys.
    if (HealthyPeers > 0 || Expired) return linkButton("Review this change", changeHref(Index));
    if (!Writable) return h("small", "You don't have permission to revert it.");
    return linkButton("Revert this change…", revertHref(Index), Suspects.length === 1 && kind);
  }
  return [
    h("p", Summary, Boolean(Rollout) && [" ", rolloutLink(Rollout, "Open rollout")]),
    Suspects.length > 0
      && h("ul.suspects", Suspects.map((suspect) => h("li", changeView(suspect), action(suspect)))),
    LastChange && h("small", changeLine(LastChange)),
    LaterChanges.length > 0 && laterView(LaterChanges),
    More && Cause !== "hidden" && h("small", "This list may be incomplete."),
  ];
}

/** Render a one-line summary: "Change 812, 14:02, maria: More retries". */
export const changeLine = (change) => [
  h("a", { href: changeHref(change.Index) }, `Change ${change.Index}`),
  `, ${changeTime(change)}, `, changeAuthor(change), ": ", changeReason(change),
];

function laterView(changes) {
  const hiddenCount = changes.length - LATER_CHANGES_MAX;
  return h("div.later-changes",
    h("p", "Changed since the failure began:"),
    h("ul", changes.slice(0, LATER_CHANGES_MAX).map((change) => h("li", changeView(change)))),
    hiddenCount > 0 && h("small", `The history has ${pluralize(hiddenCount, "more change")}.`));
}

function changeView(change) {
  const hiddenCount = change.Keys.length - NAMED_KEYS_MAX;
  return h("div",
    h("p", separated(change.Keys.slice(0, NAMED_KEYS_MAX).map((key) => h("code", untrusted(key)))),
      hiddenCount > 0 && ` and ${pluralize(hiddenCount, "more key")}`),
    h("small", changeLine(change)));
}
