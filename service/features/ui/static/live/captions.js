// Captions for recorded Raft events, written for people who don't know Raft.

// Merge repeats within this window, since a node keeps requesting votes until it has a quorum.
const REPEAT_MS = 5000;

// Each returns a caption, an explanation, and a short label if the event is a milestone.
const DESCRIBERS = {
  down: ({ node }) => [
    `${node} stops responding.`,
    "It's down or unreachable. The cluster keeps working as long as it has a quorum (a majority).",
    `${node} stops`,
  ],
  behind: ({ node, before }) => [
    before === "down" ? `${node} is back and catching up.` : `${node} falls behind.`,
    "The leader sends the missing entries with AppendEntries, oldest first.",
    `${node} is behind`,
  ],
  "not-ready": ({ node }) => [
    `${node} is running, but isn't ready.`,
    "It fails its readiness check. The Cluster page shows why.",
    `${node} isn't ready`,
  ],
  healthy: ({ node, before }) => (before === "not-ready"
    ? [`${node} is ready.`, "It passes its readiness check again.", `${node} is ready`]
    : [
      before === "down" ? `${node} is back.` : `${node} has caught up.`,
      "The leader uses AppendEntries to send a follower every entry it missed.",
      before === "down" ? `${node} returns` : `${node} catches up`,
    ]),
  "no-quorum": ({ observer }) => [
    `${observer} can't reach a quorum.`,
    "It rejects writes until a majority of nodes are back. No committed entry is lost.",
    "No quorum",
  ],
  "pre-vote-request": describePreVote,
  "pre-vote": ({ node, to, granted }) => [
    `${node} ${granted ? "grants" : "rejects"} ${to}'s pre-vote.`,
    "A node only agrees if it has lost the leader too, hasn't just promised to withhold its vote,"
      + " and its own log isn't newer.",
  ],
  "vote-request": ({ node, term }) => [
    `${node} starts the election for term ${term}.`,
    "It becomes a candidate, votes for itself, and sends RequestVote to the others."
      + " A term has at most one leader.",
  ],
  vote: ({ node, to, granted, term }) => [
    `${node} ${granted ? "votes" : "doesn't vote"} for ${to} in term ${term}.`,
    "A node votes once per term, and only for a candidate whose log is at least as up to date as"
      + " its own, so the winner has every committed entry.",
  ],
  "timeout-now": ({ node, to }) => [
    `${node} transfers leadership to ${to}.`,
    `${to} has the whole log, so a TimeoutNow message tells it to start an election immediately.`,
  ],
  snapshot: ({ node, to }) => [
    `${node} sends ${to} a Raft snapshot.`,
    `The entries that ${to} needs have been compacted, so it gets a full copy of the data instead.`,
  ],
  role: describeRole,
  members: () => [
    "The cluster's membership changes.",
    "Membership changes are log entries too, so all nodes agree on who can vote.",
    "Membership change",
  ],
};

function describePreVote(request, preCandidacies) {
  const { node } = request;
  switch (preVoteReason(request, preCandidacies)) {
    case "leader disconnected":
      return [
        `${node} can't connect to the leader and starts a pre-vote.`,
        "The leader seems to have crashed, so this node skips the election timeout. It only waits"
          + " a moment, in case the leader is still alive, before asking whether it could win.",
      ];
    case "leader heartbeat timed out":
    case "election timed out":
      return [
        `${node} times out and starts a pre-vote.`,
        "The heartbeats have stopped, so it asks whether it could win an election. Asking first"
          + " keeps a node with a bad connection from disrupting the others.",
      ];
    default:
      return [
        `${node} starts a pre-vote.`,
        "It has no leader, so it asks whether it could win an election.",
      ];
  }
}

/** Return why a request's sender became a pre-candidate, if that role change was recorded. */
function preVoteReason(request, preCandidacies) {
  // A request proposes the next term, and can be recorded just before or after the role change.
  const distanceMs = ({ at_ms }) => Math.abs(at_ms - request.at_ms);
  return preCandidacies
    .filter(({ node, term }) => node === request.node && term + 1 === request.term)
    .sort((event, other) => distanceMs(event) - distanceMs(other))[0]?.reason;
}

function describeRole({ node, role, term, reason }) {
  if (reason === "yielded to another candidate") {
    return [
      `${node} yields to another candidate.`,
      "Both lost the leader at the same time. To avoid a split vote, the node with the older log"
        + " withdraws, and node IDs break a tie.",
    ];
  }
  return role === "leader" && [
    `${node} wins the election for term ${term}.`,
    "A majority voted for it, counting its own vote. Writes resume, and no committed entry is lost.",
    `${node} elected`,
  ];
}

const stepCache = new WeakMap();

/** Return a recording's steps as `{ at_ms, text, why, milestone, messages }`, oldest first. */
export function replaySteps({ events }) {
  if (!stepCache.has(events)) stepCache.set(events, buildSteps(events));
  return stepCache.get(events);
}

function buildSteps(events) {
  const steps = [];
  const stepsByText = new Map();
  const preCandidacies = events.filter(({ role }) => role === "pre-candidate");
  for (const event of events) {
    const [text, why, milestone] = DESCRIBERS[event.kind]?.(event, preCandidacies) || [];
    if (!text) continue;
    let step = stepsByText.get(text);
    if (!step || event.at_ms - step.repeatedMs > REPEAT_MS) {
      step = { at_ms: event.at_ms, text, why, milestone, messages: [] };
      steps.push(step);
      if (milestone) stepsByText.clear();
      stepsByText.set(text, step);
    }
    step.repeatedMs = event.at_ms;
    if (event.to && !step.messages.some(({ to }) => to === event.to)) step.messages.push(event);
  }
  return steps;
}
