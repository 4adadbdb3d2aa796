// Reconstructs the cluster's state at any point in the recording, for both live view and replay.

// Real messages take about a millisecond, so the animation slows them down.
const FLIGHT_MS = 500;
// How long an overview can lag behind a role change.
const OVERVIEW_LAG_MS = 2000;
// Longer than a Raft tick, but shorter than an election timeout.
const REPEAT_MS = 200;
// Animation delays as multiples of FLIGHT_MS, so that each reply starts after its request arrives.
const DELAYS = {
  "append-accepted": 1,
  "append-rejected": 1,
  "pre-vote": 1,
  "vote-request": 2,
  vote: 3,
};

/** Return the overview at `timeMs`, with roles, terms, and `votes` updated from recorded events. */
export function sceneAt(recording, timeMs) {
  const overview = recording.overviewAt(timeMs);
  const pastEvents = recording.events.filter((event) => event.at_ms <= timeMs);
  const nodes = overview.nodes.map((node) => nodeAfter(pastEvents, node, overview.at_ms));
  const term = Math.max(overview.term, ...nodes.map((node) => node.term));
  const isLeader = (node) => node.role === "leader" && node.term === term && node.health !== "down";
  return { ...overview, nodes, term, leader: nodes.find(isLeader)?.name };
}

function nodeAfter(events, reported, reportedMs) {
  const node = { ...reported };
  for (const event of events.filter((candidate) => candidate.node === node.name)) {
    // Only health changes have a `before` field, and their kind is the new health.
    if (event.before) node.health = event.kind;
    if (event.at_ms < reportedMs - OVERVIEW_LAG_MS || event.term < node.term) continue;
    if (event.kind === "role") Object.assign(node, { role: event.role, term: event.term });
    if (event.kind === "vote") node.term = event.term;
  }
  const isVote = ({ kind, granted, to, term }) =>
    kind === "vote" && granted && to === node.name && term === node.term;
  node.votes = new Set([node.name, ...events.filter(isVote).map((vote) => vote.node)]).size;
  return node;
}

/** Return the messages in flight at `timeMs`, each with a `progress` from 0 to 1. */
export function flightsAt(events, timeMs) {
  const progress = (event) => (timeMs - event.seen_ms) / FLIGHT_MS - (DELAYS[event.kind] ?? 0);
  return events
    .filter((event) => event.to && progress(event) >= 0 && progress(event) < 1)
    .filter((event) => !isRepeatedPreVote(event, events))
    .map((event) => ({ ...event, progress: progress(event) }));
}

// An early election repeats its pre-vote every tick, which would draw a pile of identical labels.
function isRepeatedPreVote(event, events) {
  const isJustBefore = ({ at_ms }) => at_ms < event.at_ms && event.at_ms - at_ms < REPEAT_MS;
  const isSame = (other) => ["kind", "node", "to", "granted"].every((key) => other[key] === event[key]);
  return event.kind.startsWith("pre-vote") && events.filter(isJustBefore).some(isSame);
}
