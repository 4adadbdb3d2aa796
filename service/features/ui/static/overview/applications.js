// The home page's application table, which groups an application's environments into one row.

import { changeAuthor, changeHref, changeReason, changeTime, untrusted } from "../history/parts.js";
import { instanceIcons } from "../instances/icons.js";
import { ENVIRONMENT } from "../keys/outline.js";
import { displayName } from "../keys/paths.js";
import { h } from "../lib/dom.js";
import { formatNumber } from "../lib/format.js";
import { muted, table } from "../parts/layout.js";
import { rolloutLink } from "../rollouts/parts.js";

const ICONS_MAX = 10;
/** Above this many prefixes, draw bars instead of per-instance icons, which would be too slow. */
const ICON_PREFIXES_MAX = 50;
const STATE_LABELS = {
  unhealthy: "unhealthy",
  rejected: "rejected a change",
  lost: "lost",
  behind: "behind",
  current: "healthy",
};

export const displayTitle = ({ path }) => displayName(path) || "All keys";

export const link = (application, label = displayTitle(application)) =>
  h("a", { href: `applications/${application.path}`, "aria-label": displayTitle(application) }, label);

/** Summarize instance health: "2 unhealthy, 6 healthy". */
export const healthSummary = ({ Instances }) =>
  Object.entries(STATE_LABELS).filter(([state]) => Instances[state])
    .map(([state, label]) => `${formatNumber(Instances[state])} ${label}`).join(", ");

/** Both "shop/prod/" and "prod/shop/" are the environment "prod" of "shop/". */
function splitEnvironment(application) {
  const parts = displayTitle(application).split("/");
  const position = parts.findLastIndex((part) => ENVIRONMENT.test(part));
  const name = position >= 0 && parts.toSpliced(position, 1).join("/");
  return name ? { name, environment: parts[position] } : { name: displayTitle(application) };
}

/** Group prefixes into rows by application name, in order of first appearance. */
export const groupIntoRows = (applications) =>
  [...Map.groupBy(applications, (application) => splitEnvironment(application).name).values()];

/** Return whether an application's or folder's prefix contains every word in `filter`. */
export const matchesFilter = (entry, filter) =>
  filter.toLowerCase().split(/\s+/).every((word) => displayTitle(entry).toLowerCase().includes(word));

/** Render the applications that match `filter`. */
export function applicationTable(applications, filter) {
  const shown = applications.filter((application) => matchesFilter(application, filter));
  if (shown.length === 0) return h("p.empty", "No application matches the filter.");
  const iconsMax = shown.length > ICON_PREFIXES_MAX ? 0 : ICONS_MAX;
  return table("applications", ["Application", "Instances", "Last change", "Rollout"],
    groupIntoRows(shown).map((members) => row(members, iconsMax)));
}

function row(members, iconsMax) {
  const [first] = members;
  const isGrouped = members.length > 1;
  const [latest] = members.filter(({ Change }) => Change)
    .sort((member, other) => other.Change.Index - member.Change.Index);
  const label = (member) => splitEnvironment(member).environment ?? displayTitle(member);
  const environment = (member) => h("div",
    isGrouped && h("p", link(member, label(member)), member.Protected && muted(" protected")),
    instanceCell(member, iconsMax));
  const byName = members.toSorted((member, other) => member.path.localeCompare(other.path));
  return [
    isGrouped ? h("strong", splitEnvironment(first).name)
      : [link(first), first.Protected && h("small", "protected")],
    h("div.environments", byName.map(environment)),
    latest && [
      h("a", { href: changeHref(latest.Change.Index) }, changeReason(latest.Change)),
      h("small", isGrouped && `${label(latest)}, `, `${changeTime(latest.Change)}, `,
        changeAuthor(latest.Change)),
    ],
    [...new Set(members.flatMap(({ rollouts }) => rollouts))]
      .map(({ ID, Summary }) => [rolloutLink(ID, "Rollout"), h("small", untrusted(Summary))]),
  ];
}

function instanceCell(application, iconsMax) {
  const instances = Object.entries(application.Instances)
    .flatMap(([State, count]) => Array(count).fill({ State }));
  return instances.length === 0 ? h("small", "No instances for this exact prefix") : [
    instanceIcons(instances, iconsMax),
    h("small", { class: application.isFailing && "bad" }, healthSummary(application)),
  ];
}
