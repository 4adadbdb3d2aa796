// The field Incident of /v1/clients. The node derives the suspects, and this module only shows them.

import { changeHref, revertHref, untrusted, when, who, why } from "../history/parts.js";
import { h } from "../lib/dom.js";
import { counted } from "../lib/words.js";
import { linkButton } from "../parts/form.js";
import { separated } from "../parts/layout.js";
import { rolloutLink } from "../rollouts/parts.js";

const NAMED_KEYS_MAX = 3;

/** " since 14:02", or nothing if the time is not known. */
export const since = (incident) => (incident?.Since ? ` since ${when({ Time: incident.Since })}` : "");

/** The cause in a sentence, and each suspect with its undo. `kind` styles a single button. */
export function explanation({ Cause, Summary, Suspects, More, LastChange, Rollout }, kind = null) {
  return [
    h("p", Summary, Boolean(Rollout) && [" ", rolloutLink(Rollout, "Open rollout")]),
    Suspects.length > 0 && h("ul.suspects",
      Suspects.map((suspect) => suspectView(suspect, Suspects.length === 1 && kind))),
    LastChange && h("small", changeLine(LastChange)),
    More && Cause !== "hidden" && h("small", "There may be further suspects."),
  ];
}

/** "Change 812, 14:02, maria: More retries". */
export const changeLine = (change) => [
  h("a", { href: changeHref(change.Index) }, `Change ${change.Index}`),
  `, ${when(change)}, `, who(change), ": ", why(change),
];

function suspectView(suspect, kind) {
  const { Index, Keys, Writable } = suspect;
  const rest = Keys.length - NAMED_KEYS_MAX;
  return h("li",
    h("div",
      h("p", separated(Keys.slice(0, NAMED_KEYS_MAX).map((key) => h("code", untrusted(key)))),
        rest > 0 && ` and ${counted(rest, "more key")}`),
      h("small", changeLine(suspect))),
    Writable ? linkButton("Undo this change…", revertHref(Index), kind)
      : h("small", "Your token may not undo it."));
}
