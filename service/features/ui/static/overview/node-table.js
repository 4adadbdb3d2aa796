// The node table, with a bar that shows each node's replication progress.

import { cluster } from "../cluster/connection.js";
import { canCompareLogs, healthTone, nodeName, statusLabel } from "../cluster/nodes.js";
import { h, svg } from "../lib/dom.js";
import {
  UNKNOWN, formatDuration, formatNumber, formatSize, formatTime, pluralize,
} from "../lib/format.js";
import { table } from "../parts/layout.js";

const SCALE_ENTRIES_MIN = 100;

export function nodeTable(overview) {
  const { nodes, last_index: newest } = overview;
  // Scale the bars to the tail of the log, or lag would be too small to see.
  const minScale = Math.max(SCALE_ENTRIES_MIN, ...nodes.map((node) => 2 * (node.lag ?? 0)));
  const scale = Math.max(1, Math.min(minScale, newest));
  return table("nodes",
    ["Node", "Role", "Term", "Log position", "Lag", "Disk free", "Version", "Last contact"],
    nodes.map((node) => row(node, scale, overview)));
}

function row(node, scale, overview) {
  const isOwn = node.name === overview.node;
  const isUnreachable = isOwn && cluster.lost;
  const lag = canCompareLogs(overview) ? node.lag : null;
  // Dim the values for a node that's down, since they're stale.
  const cell = (value, format) =>
    value === null
      ? h("span.quiet.absent", UNKNOWN)
      : h("span", { class: node.health === "down" && "quiet" }, format(value));
  const silenceMs = isOwn ? 0 : node.last_contact_ms;
  const position = (index) =>
    lag === null
      ? `at least ${formatNumber(index)}`
      : h("span.position", progressBar(node, scale),
        `${formatNumber(index)} of ${formatNumber(overview.last_index)}`);
  return [
    nodeName(isUnreachable ? { ...node, health: "down" } : node, isOwn && h("small", "(this node)")),
    isUnreachable ? h("span.bad", "unreachable") : statusLabel(node),
    cell(node.term, formatNumber),
    cell(node.last_index, position),
    cell(lag, (count) =>
      (count && node.health === "down" ? "up to " : "") + pluralize(count, "entry", "entries")),
    cell(node.disk_free_bytes, formatSize),
    cell(node.version, String),
    cell(silenceMs, cluster.lost ? (ms) => formatTime(overview.at_ms - ms) : (ms) => age(ms, node)),
  ];
}

const age = (ms, { health }) =>
  (ms < 2000 && health !== "down" ? "just now" : `${formatDuration(ms)} ago`);

const progressBar = ({ lag, health }, scale) =>
  svg("svg.strip", { "aria-hidden": "true", class: healthTone(health) === "warning" && "warning" },
    svg("title", `The last ${pluralize(scale, "entry", "entries")} of the log`),
    svg("line.track", { x2: "100%", y1: 6, y2: 6 }),
    svg("line.held", { x2: `${100 * (1 - lag / scale)}%`, y1: 6, y2: 6 }));
