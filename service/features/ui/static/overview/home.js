// The home page: application health, active rollouts, and folders.

import { isAnonymous, signInHint, signInPage } from "../access/sign-in.js";
import { cluster, watch } from "../cluster/connection.js";
import { changesHref } from "../history/list.js";
import { untrusted } from "../history/parts.js";
import { formatSince, incidentDetails } from "../instances/incident.js";
import { readFolder } from "../keys/outline.js";
import { encodeExactKey } from "../keys/paths.js";
import { get } from "../lib/api.js";
import { h, patch } from "../lib/dom.js";
import { formatList, formatNumber, pluralize } from "../lib/format.js";
import { poll, sleep } from "../lib/poll.js";
import { reload } from "../lib/router.js";
import { input, linkButton } from "../parts/form.js";
import { pageHeader, separated } from "../parts/layout.js";
import { notice, statusIcon } from "../parts/notice.js";
import { applicationTable, displayTitle, groupIntoRows, healthSummary, link } from "./applications.js";
import { firstSteps } from "./first-steps.js";
import { folderSection } from "./folders.js";
import { overviewPage, problemNotice } from "./page.js";

/** Poll less often as the list grows, since it's more expensive for the node to build. */
const POLL_INTERVAL_MS = { least: 2000, perApplication: 60 };
const FIRST_LOAD_TIMEOUT_MS = 2000;
const NOTICES_MAX = 5;
const WIDE_OUTAGE_MIN = 3;
const FAILING_STATES = ["unhealthy", "rejected", "lost"];

export async function homePage(route) {
  const { signal, context } = route;
  const [head, state, body] = [h("div", { role: "status" }), h("div.problems"), h("div")];
  let [list, applications, isStale, isShown] = [null, [], false, false];
  const hasApplications = () => list?.Applications.length > 0;
  const notices = h("div");
  const filter = input({
    type: "search",
    placeholder: "Filter",
    "aria-label": "Filter applications",
    value: route.query.get("filter"),
  });
  const drawTable = () => patch(body, applicationTable(applications, filter.value), hints(list));
  filter.oninput = () => {
    const query = filter.value && `?filter=${encodeURIComponent(filter.value)}`;
    history.replaceState(history.state, "", `./${query}`);
    drawTable();
  };

  function drawHead() {
    patch(head, headline(applications, list, isStale || cluster.lost));
    patch(state, context.may.operator_read && clusterState(cluster));
  }

  async function update() {
    const hadApplications = hasApplications();
    try {
      list = await get("applications?exact-keys");
      isStale = false;
    } catch (error) {
      if (!isShown && !context.may.operator_read) throw error;
      // If the token was deleted, reload to show the sign-in page.
      if (isShown && error.status === 403 && !signal.aborted) reload();
      isStale = true;
    }
    if (isShown && hadApplications !== hasApplications() && !signal.aborted) reload();
    if (!hasApplications()) return POLL_INTERVAL_MS.least;
    applications = sortByUrgency(list);
    drawHead();
    patch(notices, failureNotices(applications));
    drawTable();
    return POLL_INTERVAL_MS.least + POLL_INTERVAL_MS.perApplication * applications.length;
  }

  // An unhealthy cluster responds slowly, so fall back to the cluster overview after a timeout.
  const firstLoad = poll(signal, update);
  await (context.may.operator_read ? Promise.race([firstLoad, sleep(FIRST_LOAD_TIMEOUT_MS)]) : firstLoad);
  isShown = true;
  if (!hasApplications()) return withoutApplications(route, list !== null);
  watch(signal, drawHead);
  return [signInHint(context), h("div.home", head, state, notices, filter, body, folderSection(signal, filter))];
}

async function withoutApplications(route, isKnown) {
  const root = isKnown && await readFolder("").catch(console.warn);
  if (root && root.subfolders.length > 0) return foldersPage(route);
  if (route.context.may.operator_read) {
    const hasKeys = Boolean(root && root.count > 0);
    const [state, ...rest] = overviewPage(route);
    const links = h("div.actions.shortcuts",
      hasKeys && linkButton("Browse keys", "keys/"), linkButton("Raft live", "live"));
    return [state, isKnown && [links, firstSteps(route.context, hasKeys), folderSection(route.signal)], rest];
  }
  if (isAnonymous(route.context)) return signInPage();
  return pageHeader("No applications are visible to your token",
    "An application is a prefix that has instances, a schema, or a protection rule.",
    linkButton("Browse keys", "keys/", "primary"), linkButton("Use another token", "sign-in"));
}

function foldersPage({ signal, context }) {
  const state = h("div.problems");
  if (context.may.operator_read) watch(signal, () => patch(state, clusterState(cluster)));
  return [
    signInHint(context),
    h("div.home",
      pageHeader("Your configuration", "Open a folder to see its values, or compare it with another."),
      state, folderSection(signal), context.may.operator_read && firstSteps(context, true)),
  ];
}

/** Sort failing applications first, then those with active rollouts, then the rest by name. */
function sortByUrgency({ Applications, Rollouts }) {
  const overlap = (prefix, other) => prefix.startsWith(other) || other.startsWith(prefix);
  const rank = ({ isFailing, rollouts }) => (isFailing ? 2 : Math.sign(rollouts.length));
  return Applications.map((application) => ({
    ...application,
    path: encodeExactKey(application.Prefix),
    isFailing: FAILING_STATES.some((state) => application.Instances[state]),
    rollouts: Rollouts.filter(({ Prefix }) => overlap(Prefix, application.Prefix)),
  })).sort((application, other) => rank(other) - rank(application));
}

function headline(applications, { Rollouts }, isStale) {
  if (isStale) {
    return pageHeader("Application status is unavailable.", "Showing the last known state.");
  }
  if (cluster.overview?.state === "no-quorum") {
    return pageHeader("The cluster has lost quorum.", "Instances can't report, so this list is stale.");
  }
  const failing = applications.filter(({ isFailing }) => isFailing);
  const subject = failing.length === 1
    ? `${displayTitle(failing[0])} is`
    : pluralize(groupIntoRows(failing).length, "application is", "applications are");
  const rolloutCount = Rollouts.length > 0
    ? pluralize(Rollouts.length, "rollout") : "No rollouts";
  return pageHeader(failing.length > 0 ? `${subject} failing.` : "No applications are failing.",
    `${pluralize(groupIntoRows(applications).length, "application")}. ${rolloutCount} in progress.`);
}

function clusterState({ overview, lost }) {
  const isKnown = overview && !lost;
  const tone = { healthy: "good", "no-quorum": "bad" }[overview?.state] ?? "warning";
  return [
    h("p.with-icon", statusIcon(isKnown ? tone : "unknown"),
      h("span", h("a", { href: "cluster" }, "Cluster"), isKnown && `: ${overview.summary}`,
        " ", h("a", { href: "live" }, "Raft live"))),
    isKnown && overview.problems.map(problemNotice),
  ];
}

const hints = ({ Unreachable, More }) => [
  Unreachable.length > 0
    && h("p.hint", `${formatList(Unreachable)} didn't respond, so some instances may be missing.`),
  More && h("p.hint", "There are more applications than this list can show."),
];

/**
 * Render a notice for each failure. If most applications have lost instances, combine the ones that
 * aren't attributed to a change into a single notice.
 */
function failureNotices(applications) {
  const hasUnexplainedLoss = ({ Instances, Incident }) => Instances.lost && Incident?.Cause !== "change";
  const running = groupIntoRows(applications.filter(healthSummary));
  const affectedCount = running.filter((members) => members.some(hasUnexplainedLoss)).length;
  const isWideOutage = affectedCount >= WIDE_OUTAGE_MIN && affectedCount > running.length / 2;
  const separate = applications.filter((application) => {
    const { unhealthy, rejected } = application.Instances;
    return isWideOutage && hasUnexplainedLoss(application) ? unhealthy || rejected : application.isFailing;
  });
  // Applications that were broken by the same change share a notice.
  const bySuspects = Map.groupBy(separate, ({ Incident, path }) =>
    Incident?.Suspects.map(({ Index }) => Index).join() || path);
  return [
    isWideOutage && notice("bad",
      `${formatNumber(affectedCount)} of ${formatNumber(running.length)} running applications have lost instances`,
      "This points to a shared cause rather than a change to one application.",
      "Check the network, the cluster, and the instances' hosts and tokens."),
    [...bySuspects.values()].slice(0, NOTICES_MAX).map(failureNotice),
  ];
}

function failureNotice(affected) {
  const [{ Reason, Incident, path }] = affected;
  const title = (application) => [link(application), `: ${healthSummary(application)}`];
  return notice("bad", separated(affected.map(title), "; "),
    [`Failing${formatSince(Incident)}`, Boolean(Reason) && [": ", untrusted(Reason)]],
    [Incident && incidentDetails(Incident), h("p", h("a", { href: changesHref(path) }, "All changes"))]);
}
