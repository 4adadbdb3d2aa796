// Shared components for displaying nodes and live cluster state.

import { h, patch } from "../lib/dom.js";
import { pageHeader } from "../parts/layout.js";
import { errorNotice, statusIcon } from "../parts/notice.js";
import { cluster, watch } from "./connection.js";

const TONES = { healthy: "good", "not-ready": "warning", behind: "warning", down: "bad" };

export const healthTone = (health) => TONES[health] ?? "unknown";

/** Render a node's status icon. Candidates get a warning, since they can't accept writes. */
export const nodeIcon = ({ health, role }) =>
  statusIcon(health === "healthy" && role?.endsWith("candidate") ? "warning" : healthTone(health));

export const nodeName = (node, note) =>
  h("span.with-icon", nodeIcon(node), h("strong", node.name), note);

/** Return a node's status as `{ label, className }`. */
export function nodeStatus({ health, role }) {
  if (health !== "healthy") {
    return { label: health.replace("-", " "), className: healthTone(health) };
  }
  return { label: role ?? "starting", className: role ?? "unknown" };
}

export function statusLabel(node) {
  const { label, className } = nodeStatus(node);
  return h("span", { class: className }, label);
}

/**
 * Return whether the nodes' log positions can be compared with each other.
 *
 * That requires them all to come from the leader's status report, which is also the only source of
 * `leader_since_ms`. Without that report, each position was polled at a different time.
 */
export const canCompareLogs = ({ leader, leader_since_ms }) => Boolean(leader && leader_since_ms);

/** Return the URL of a node's UI, or null if it doesn't advertise an HTTP or HTTPS URL. */
export const nodeUrl = ({ url }) =>
  /^https?:\/\//.test(url) ? `${url.replace(/\/$/, "")}/ui/` : null;

/**
 * Create an element that shows `draw(overview)` on each update, or `fallback()` if there's no data.
 */
export function liveClusterView(signal, draw, fallback = connectingView) {
  const element = h("div.live-view");
  watch(signal, () => patch(element, cluster.overview ? draw(cluster.overview) : fallback()));
  return element;
}

const connectingView = () => [
  pageHeader("Connecting to the cluster…"),
  cluster.streamError && errorNotice(cluster.streamError, "Couldn't open the event stream"),
];
