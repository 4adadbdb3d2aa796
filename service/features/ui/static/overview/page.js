// The overview: the state of the cluster in one sentence, then problems, nodes and traffic.

import { cluster } from "../cluster/connection.js";
import { following, toneOf } from "../cluster/nodes.js";
import { withQuery } from "../lib/address.js";
import { h } from "../lib/dom.js";
import { clock, duration, moment, number } from "../lib/words.js";
import { storyOf } from "../live/story.js";
import { command } from "../parts/command.js";
import { pageHead, section } from "../parts/layout.js";
import { notice } from "../parts/notice.js";
import { chart } from "./chart.js";
import { nodeTable } from "./node-table.js";

const RECENT_MAX = 6;

export const overviewPage = ({ signal }) => following(signal, draw);

function draw(overview) {
  const milestones = storyOf(cluster.recording).filter((step) => step.milestone);
  return [
    h("div", { role: "status" }, headline(overview)),
    h("div.problems",
      cluster.lost && h("p.hint", `This is the last report from ${overview.node}:`),
      overview.problems.map(problem)),
    nodeTable(overview),
    charts(overview, milestones),
    recent(overview, milestones),
  ];
}

function headline({ state, summary, detail, node, leader, leader_since_ms: sinceMs, at_ms }) {
  const tenure = state === "healthy" && sinceMs && `${leader} has led since ${moment(sinceMs)}.`;
  if (!cluster.lost) return pageHead(summary, tenure || detail);
  return pageHead("The state of the cluster is not known.",
    `Check that ${node} is running, and that you can reach it. Last update: ${clock(at_ms)}.`);
}

function problem({ kind, severity, node, title, detail, remedy, command: text }) {
  const href = withQuery("members/replace", { member: node });
  const canReplace = kind === "down" && cluster.overview.leader;
  return notice(toneOf(severity), title, detail, [
    h("p", withFileNames(remedy)),
    text && command(text),
    text?.startsWith("kill -USR1 ")
      && h("small", "This signal stops nothing. It makes kvorum dev restart its stopped nodes."),
    canReplace && h("p", "If it is lost for good: ", h("a", { href }, `Replace ${node}`)),
  ]);
}

/** A node names a document by its path in the project. Say where that path leads. */
const withFileNames = (text) =>
  text.split(/(docs\/[\w-]+\.md)/).map((part, place) =>
    (place % 2 ? ["the file ", h("code", part), " in kvorum's documentation"] : part));

function charts(overview, milestones) {
  const data = {
    points: cluster.recording.traffic,
    stepMs: overview.traffic.step_ms,
    nowMs: overview.at_ms,
    milestones,
    showsLatest: Boolean(overview.leader) && !cluster.lost,
  };
  const rate = (value) => number(value < 10 ? Number(value.toFixed(1)) : Math.round(value));
  return h("div.columns",
    chart("Cluster requests per second", { reads: "reads", writes: "writes" }, rate, data),
    chart("Mean time of a request", { reads: "read_ms", writes: "write_ms" }, duration, data));
}

function recent(overview, milestones) {
  const [first] = cluster.recording.overviews;
  const loss = { at_ms: overview.at_ms, text: `This page loses contact with ${overview.node}.` };
  const events = [...eventsBefore(first), ...milestones, ...(cluster.lost ? [loss] : [])];
  const row = ({ at_ms, text }) => h("li", h("div", h("time", moment(at_ms, "medium")), text));
  return section("Recent events", h("a", { href: "live" }, "Watch it live"),
    events.length > 0 && h("ol.events", events.slice(-RECENT_MAX).reverse().map(row)),
    h("p.hint", `This page has followed the cluster since ${clock(first.at_ms)}. `,
      "Before that time, the list is incomplete and approximate."));
}

/** The events that an overview reveals, although they happened before it. The oldest is first. */
function eventsBefore({ at_ms, nodes, leader, leader_since_ms }) {
  const events = nodes
    .filter((node) => node.health === "down" && node.last_contact_ms !== null)
    .map((one) => ({ at_ms: at_ms - one.last_contact_ms, text: `${one.name} stops answering.` }));
  if (leader && leader_since_ms) {
    events.push({ at_ms: leader_since_ms, text: `${leader} becomes the leader.` });
  }
  return events.sort((one, other) => one.at_ms - other.at_ms);
}
