// Buffer of the last 15 minutes of cluster events. Timestamps use the serving node's clock.

const RETENTION_MS = 15 * 60_000;

const ROUTINE_KINDS = new Set(["heartbeat", "append", "append-accepted", "append-rejected"]);
const TIEBREAK_MS = 0.001;

export class Recording {
  overviews = [];
  /** Data points for the traffic charts. */
  traffic = [];
  /** Sampled heartbeats and AppendEntries messages. */
  routine = [];
  /**
   * All other events, in order and with unique timestamps. These include the synthetic kinds
   * "down", "not-ready", "behind", "healthy", and "no-quorum". The array is replaced rather than
   * mutated.
   */
  events = [];
  #clockOffsetMs = 0;

  get nowMs() {
    return performance.now() + this.#clockOffsetMs;
  }

  addOverview(overview) {
    this.#clockOffsetMs = overview.at_ms - performance.now();
    this.addEvents(overview.nodes.flatMap((node) => this.#healthChange(node, overview.at_ms)));
    this.addEvents(this.#missedElection(overview));
    this.addEvents(this.#quorumLoss(overview));
    this.overviews.push(overview);
    const points = [...this.traffic, ...overview.traffic.points];
    this.traffic = [...new Map(points.map((point) => [point.at_ms, point])).values()].sort(byTime);
    for (const list of ["overviews", "traffic", "routine", "events"]) {
      const isStale = (item) => item?.at_ms < overview.at_ms - RETENTION_MS;
      if (isStale(this[list][0])) this[list] = this[list].filter((item) => !isStale(item));
    }
  }

  /** Add events, recording their arrival time as `seen_ms`. They can arrive a second late. */
  addEvents(events) {
    for (const received of events) {
      const event = { ...received, seen_ms: this.nowMs };
      if (ROUTINE_KINDS.has(event.kind)) {
        this.routine.push(event);
      } else {
        while (this.events.some((other) => other.at_ms === event.at_ms)) event.at_ms += TIEBREAK_MS;
        // Keep one election win per term, so that the real event replaces a synthesized one.
        const isReplaced = (other) => isElectionWin(event, other.term)
          && isElectionWin(other, event.term);
        this.events = [...this.events.filter((other) => !isReplaced(other)), event].sort(byTime);
      }
    }
  }

  overviewAt(timeMs) {
    return this.overviews.findLast((overview) => overview.at_ms <= timeMs) ?? this.overviews[0];
  }

  /** Synthesize an event for an election that the tab missed while hidden or disconnected. */
  #missedElection({ leader, term, at_ms }) {
    const isNew = leader && this.overviews.findLast((earlier) => earlier.leader)?.term < term;
    if (!isNew || this.events.some((event) => isElectionWin(event, term))) return [];
    return [{ kind: "role", role: "leader", node: leader, term, at_ms }];
  }

  #quorumLoss({ state, node, at_ms }) {
    const before = this.overviews.at(-1)?.state ?? state;
    if (state !== "no-quorum" || before === state) return [];
    return [{ kind: state, observer: node, at_ms }];
  }

  #healthChange({ name, health, last_contact_ms }, nowMs) {
    const before = this.overviews.at(-1)?.nodes.find((node) => node.name === name)?.health;
    if (!before || before === health) return [];
    const event = { kind: health, node: name, before, at_ms: nowMs };
    if (health === "down") {
      // Failures take time to detect, so backdate the event to the node's last activity.
      const lastActivityMs = (list) => list.findLast((other) => other.node === name)?.at_ms ?? 0;
      event.at_ms =
        Math.max(nowMs - last_contact_ms, lastActivityMs(this.routine), lastActivityMs(this.events));
    }
    return [event];
  }
}

const isElectionWin = (event, term) => event.role === "leader" && event.term === term;

const byTime = (event, other) => event.at_ms - other.at_ms;
