// The table of nodes, with a strip that shows how much of the log each node has.

import { activity, nodeName } from "../cluster/nodes.js";
import { h, svg } from "../lib/dom.js";
import { UNKNOWN, counted, duration, number, size } from "../lib/words.js";
import { table } from "../parts/layout.js";

const SCALE_ENTRIES_MIN = 100;

export function nodeTable({ nodes, node: own, last_index: newest }) {
  // The strips show only the end of a long log. Otherwise a lag would be too small to see.
  const wanted = Math.max(SCALE_ENTRIES_MIN, ...nodes.map((node) => 2 * (node.lag ?? 0)));
  const scale = Math.max(1, Math.min(wanted, newest));
  const log = newest ? `Log entries ${number(newest - scale + 1)} to ${number(newest)}` : "Log";
  return table("nodes",
    ["Node", "Role", "Term", log, "Behind by", "Disk free", "Version", "Last heard"],
    nodes.map((node) => row(node, scale, node.name === own)));
}

function row(node, scale, isOwn) {
  // The numbers of a node that is down are old, so they are quiet.
  const cell = (value, show) =>
    h("span", { class: node.health === "down" && "quiet" }, value === null ? UNKNOWN : show(value));
  return [
    nodeName(node),
    activity(node),
    cell(node.term, number),
    cell(node.last_index, (index) => h("span.position", strip(node, scale), number(index))),
    cell(node.lag, (lag) => (lag ? counted(lag, "entry", "entries") : "nothing")),
    cell(node.disk_free_bytes, size),
    cell(node.version, String),
    isOwn ? "this node" : cell(node.last_contact_ms, age),
  ];
}

const age = (ms) => (ms < 2000 ? "just now" : `${duration(ms)} ago`);

const strip = ({ lag, health }, scale) =>
  svg("svg.strip", { "aria-hidden": "true", class: health === "behind" && "warning" },
    svg("line.track", { x2: "100%", y1: 6, y2: 6 }),
    svg("line.held", { x2: `${100 * (1 - lag / scale)}%`, y1: 6, y2: 6 }));
