// Routing for /ui/rollouts, and the rollout list.

import { isAnonymous, signInPage } from "../access/sign-in.js";
import { changeFilter, lookUpItems } from "../history/api.js";
import { autoRefresh } from "../history/auto-refresh.js";
import { changeTime, shortenAccessors, untrusted } from "../history/parts.js";
import { displayName, pathInQuery } from "../keys/paths.js";
import { nullIf } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { poll } from "../lib/poll.js";
import { reload } from "../lib/router.js";
import { linkButton } from "../parts/form.js";
import { pageHeader } from "../parts/layout.js";
import { statusIcon } from "../parts/notice.js";
import { newestHref, readRollout, readRollouts } from "./api.js";
import { prefixLink, rolloutLink, rolloutStatus } from "./parts.js";
import { rolloutPage } from "./rollout.js";

const LISTED_MAX = 50;
const POLL_INTERVAL_MS = 1000;

export function rolloutsPage(route) {
  const path = pathInQuery("prefix") ?? "";
  if (!route.rest) return listPage(path, route);
  return route.rest === "newest" ? newestPage(path, route) : detailPage(route.rest, route);
}

async function detailPage(id, route) {
  const rollout = /^\d{1,15}$/.test(id) && await readRollout(id, true).catch(nullIf(404));
  if (rollout?.Keys) await lookUpItems(rollout.Keys, rollout.Started, null);
  if (rollout) return rolloutPage(rollout, route);
  if (isAnonymous(route.context)) return signInPage();
  return pageHeader("Rollout not found",
    "It may have been trimmed, or your token can't read its keys.",
    linkButton("All rollouts", "rollouts"));
}

const titleSuffix = (path) => path && ` in ${displayName(path)}`;

/** Show the latest rollout, switching automatically when a new one starts. */
async function newestPage(path, route) {
  const newestId = async () => (await readRollouts(path, 1))[0]?.ID;
  const shownId = await newestId();
  poll(route.signal, async () => {
    const id = await newestId().catch(() => shownId); // The banner reports connection errors.
    if (id !== shownId && !route.signal.aborted) reload();
    return POLL_INTERVAL_MS;
  });
  if (shownId) return detailPage(shownId, route);
  return pageHeader(`Waiting for the first rollout${titleSuffix(path)}.`,
    "This page automatically shows each new rollout when it starts.");
}

async function listPage(path, route) {
  const draw = (rollouts) => (rollouts.length === 0
    ? h("p.empty", "No rollouts yet. To start one, edit an application's values.")
    : h("ol.changes", rollouts.map(row)));
  return [
    pageHeader(`Rollouts${titleSuffix(path)}`,
      "A rollout tests a change on a few canary instances and aborts if they fail.",
      linkButton("Follow latest", newestHref(path))),
    await autoRefresh(route, changeFilter(path), () => readRollouts(path, LISTED_MAX), draw),
  ];
}

function row(rollout) {
  const { ID, Started, Purpose, Summary } = rollout;
  const { label, tone } = rolloutStatus(rollout);
  return h("li",
    h("time", changeTime({ Time: Started })),
    h("div",
      h("p.with-icon", statusIcon(tone), h("span",
        h("strong", label), " in ", prefixLink(rollout),
        Boolean(Purpose) && [": “", untrusted(Purpose), "”"])),
      h("p.reason", untrusted(shortenAccessors(Summary)))),
    h("div.actions", rolloutLink(ID, "Rollout")));
}
