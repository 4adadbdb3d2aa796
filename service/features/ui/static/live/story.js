// Explains the recorded events in sentences, for a reader who has never heard of Raft.

// Without a majority, a node asks for votes again and again. The story tells this only once.
const REPEAT_MS = 5000;

// For each kind of event: what happened, why it matters, and a short name if it is a milestone.
const TELLERS = {
  down: ({ node }) => [
    `${node} stops answering.`,
    "It has stopped, or the network has failed. The cluster works as long as a majority is left.",
    `${node} stops`,
  ],
  behind: ({ node, before }) => [
    before === "down" ? `${node} is back, but it has missed changes.` : `${node} falls behind.`,
    "The leader sends the missing entries, oldest first.",
    `${node} is behind`,
  ],
  healthy: ({ node, before }) => [
    before === "down" ? `${node} is back.` : `${node} has caught up.`,
    "A node gets every entry that it has missed from the leader.",
    before === "down" ? `${node} returns` : `${node} catches up`,
  ],
  "no-quorum": ({ observer }) => [
    `${observer} no longer reaches a majority.`,
    "It refuses changes until enough nodes are back. No safe change is lost.",
    "No majority",
  ],
  "pre-vote-request": ({ node }) => [
    `${node} hears no leader, and asks: would you vote for me?`,
    "This trial changes nothing. So one node with a bad connection can't disturb the others.",
  ],
  "pre-vote": ({ node, to, granted }) => [
    `${node} answers ${to}: ${granted ? "yes, I would" : "no, I would not"}.`,
    "A node agrees only if it hears no leader either, and if its own log is not newer.",
  ],
  "vote-request": ({ node, term }) => [
    `${node} starts the election for term ${term}, with its own vote.`,
    "It asks the others for their votes. A term has at most one leader.",
  ],
  vote: ({ node, to, granted, term }) => [
    `${node} ${granted ? "votes" : "does not vote"} for ${to} in term ${term}.`,
    "A node votes once in a term, and only for a node whose log is at least as new as its own."
      + " So the winner has every safe change.",
  ],
  "timeout-now": ({ node, to }) => [
    `${node} hands the lead to ${to}.`,
    `${to} has the whole log, so it may start an election at once.`,
  ],
  snapshot: ({ node, to }) => [
    `${node} sends ${to} a copy of all data.`,
    `${to} needs entries that are no longer in the log.`,
  ],
  role: ({ node, role, term }) => role === "leader" && [
    `${node} wins the election and leads in term ${term}.`,
    "A majority, including itself, has voted for it. Writes continue, and no safe change is lost.",
    `${node} elected`,
  ],
  members: () => [
    "The list of members changes.",
    "This change is an entry in the log too, so all nodes agree on the members.",
    "Members change",
  ],
};

const stories = new WeakMap();

/** The steps `{ at_ms, text, why, milestone, messages }` of a recording, oldest first. */
export function storyOf({ events }) {
  if (!stories.has(events)) stories.set(events, tell(events));
  return stories.get(events);
}

function tell(events) {
  const steps = [];
  const told = new Map();
  for (const event of events) {
    const [text, why, milestone] = TELLERS[event.kind]?.(event) || [];
    if (!text) continue;
    let step = told.get(text);
    if (!step || event.at_ms - step.repeatedMs > REPEAT_MS) {
      step = { at_ms: event.at_ms, text, why, milestone, messages: [] };
      steps.push(step);
      if (milestone) told.clear();
      told.set(text, step);
    }
    step.repeatedMs = event.at_ms;
    if (event.to && !step.messages.some(({ to }) => to === event.to)) step.messages.push(event);
  }
  return steps;
}
