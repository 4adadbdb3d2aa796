// Chart of an application's instance health, changes, and rollouts over the last 24 hours.

import { changeSummary, changeTime } from "../history/parts.js";
import { changeLine } from "../instances/incident.js";
import { get } from "../lib/api.js";
import { h, patch, svg } from "../lib/dom.js";
import { formatNumber, formatTimestamp, pluralize } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { section } from "../parts/layout.js";
import { statusIcon } from "../parts/notice.js";

const POLL_INTERVAL_MS = 15_000;
const STEP_MS = 60_000;
const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
const SPANS_MS = [
  ...[2, 4, 6, 10, 20, 30].map((minutes) => minutes * STEP_MS),
  ...[1, 2, 4, 6, 12, 24].map((hours) => hours * HOUR_MS),
];
/** Changes closer together than this share a marker, which keeps markers large enough to tap. */
const MARKER_SPACING_PX = 30;
/** Minimum bar height, so that one failure among thousands of instances is still visible. */
const HEIGHT_MIN_PERCENT = 4;

/** Render a prefix's timeline and keep it updated until `signal` aborts. */
export async function timeline(path, signal) {
  const element = h("div.timeline");
  const state = { day: null, isStale: false, zoomMs: null, chosen: null };
  function draw(changed = {}) {
    Object.assign(state, changed);
    const width = element.querySelector(".marks")?.clientWidth || innerWidth;
    patch(element, state.day && view(state, width, draw));
  }

  async function update() {
    try {
      draw({ day: await get(`applications/timeline?prefix=${path}`), isStale: false });
    } catch (error) {
      draw(error.status === 403 ? { day: null } : { isStale: true });
    }
    return POLL_INTERVAL_MS;
  }
  const observer = new ResizeObserver(() => requestAnimationFrame(() => draw()));
  observer.observe(element);
  signal.addEventListener("abort", () => observer.disconnect());
  await poll(signal, update);
  return element;
}

/** The shortest span that covers every sample, or every change if there are no samples. */
function fittedSpanMs({ Time, Samples, Changes }) {
  const oldest = Samples[0] ?? Changes.at(-1);
  const ageMs = oldest ? Date.parse(Time) - Date.parse(oldest.Time) : DAY_MS;
  return SPANS_MS.find((spanMs) => spanMs >= ageMs) ?? DAY_MS;
}

function spanName(spanMs) {
  if (spanMs === HOUR_MS) return "hour";
  return spanMs < HOUR_MS ? `${spanMs / STEP_MS} minutes` : `${spanMs / HOUR_MS} hours`;
}

/**
 * Render the time range buttons. Selecting the auto-fitted range lets the axis grow with the data
 * again.
 */
function zoomButtons(shownMs, fittedMs, draw) {
  const spans = new Set([Math.min(HOUR_MS, fittedMs), fittedMs, DAY_MS]);
  spans.delete(shownMs);
  return h("div.zoom", [...spans].map((spanMs) =>
    h("button.plain", { onclick: () => draw({ zoomMs: spanMs === fittedMs ? null : spanMs }) },
      `Show the last ${spanName(spanMs)}`)));
}

function view({ day, isStale, zoomMs, chosen }, width, draw) {
  const fittedMs = fittedSpanMs(day);
  const [endMs, spanMs] = [Date.parse(day.Time), zoomMs ?? fittedMs];
  const x = ({ Time }, offsetMs = 0) =>
    Math.min(100, 100 - (100 * (endMs - Date.parse(Time) - offsetMs)) / spanMs);
  const samples = day.Samples.filter((sample) => x(sample) >= 0);
  const changes = day.Changes.filter((change) => x(change) >= 0);
  const groups = groupNearby(changes, (change) => (x(change) * width) / 100);
  const openGroup = groups.find((group) => group.some(({ Index }) => Index === chosen));
  const maxCount = Math.max(1, ...samples.map(({ Healthy, Failing }) => Healthy + Failing));
  const timeStyle = spanMs < HOUR_MS ? "medium" : "short";
  const markerFor = (group) => svg("foreignObject", { x: `${x(group[0])}%`, width: 26, height: 26 },
    changeMarker(group, group === openGroup,
      () => draw({ chosen: group !== openGroup && group[0].Index })));
  return section(`Last ${spanName(spanMs)}`, zoomButtons(spanMs, fittedMs, draw),
    h("p.legend",
      h("span", statusIcon("good"), " healthy"), h("span", statusIcon("bad"), " failing"),
      h("span", "Each minute shows its worst sample, and gaps have no data."),
      h("span", "Markers show the number of changes. A square marker includes a rollout.")),
    h("div.chart",
      svg("svg.marks", groups.toReversed().map(markerFor)),
      h("div.scale", h("span", samples.length > 0 && formatNumber(maxCount)), h("span", "0")),
      plot(samples, changes, x, maxCount),
      h("div.times", [1, 0.5, 0].map((fraction) =>
        h("span", formatTimestamp(endMs - fraction * spanMs, timeStyle))))),
    h("div", { role: "status" }, openGroup && h("ul", openGroup.map(changeRow))),
    [
      isStale && "Couldn't refresh the chart, so it may be out of date.",
      day.Hidden && "Health is hidden because some instances use keys that your token can't read.",
      day.More && "Only the most recent changes are shown.",
    ].map((text) => text && h("p.hint", text)));
}

/** Group changes (sorted newest first) whose markers would overlap. */
function groupNearby(changes, pixelOf) {
  const groups = [];
  for (const change of changes) {
    const last = groups.at(-1);
    if (last && pixelOf(last[0]) - pixelOf(change) < MARKER_SPACING_PX) last.push(change);
    else groups.push([change]);
  }
  return groups;
}

function changeMarker(group, isOpen, onclick) {
  const label = `${pluralize(group.length, "change")}, most recently at ${changeTime(group[0])}`;
  return h("button", {
    onclick,
    title: label,
    "aria-label": label,
    "aria-expanded": String(isOpen),
    class: group.some(({ Rollout }) => Rollout) && "of-rollout",
  }, group.length);
}

const changeRow = (change) =>
  h("li", change.Rollout ? [changeSummary(change), `, ${changeTime(change)}`] : changeLine(change));

/** Plot each sample as a one-minute bar, leaving gaps where samples are missing. */
function plot(samples, changes, x, maxCount) {
  const bars = (heightOf) => samples.filter(heightOf).map((sample) => {
    const height = Math.max(HEIGHT_MIN_PERCENT, (100 * heightOf(sample)) / maxCount);
    return `M${x(sample)} 100v${-height}H${x(sample, STEP_MS)}V100z`;
  }).join("");
  return svg("svg.plot", { role: "img", "aria-label": description(samples) },
    svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" },
      svg("path.grid", { d: "M0 0h100M0 100h100" }),
      svg("path.healthy", { d: bars(({ Healthy, Failing }) => Healthy && Healthy + Failing) }),
      svg("path.failing", { d: bars(({ Failing }) => Failing) }),
      svg("path.milestone", { d: changes.map((change) => `M${x(change)} 0V100`).join("") })),
    samples.length === 0 && svg("text.no-data", { x: "50%", y: "55%" }, "No health data"));
}

function description(samples) {
  const failing = samples.filter(({ Failing }) => Failing);
  const last = failing.length > 0 ? `, most recently at ${changeTime(failing.at(-1))}` : "";
  return `Instances failed in ${failing.length} of ${pluralize(samples.length, "sampled minute")}${last}`;
}
