"""Tracing of forwarded batches through the log, in case the leader never responds.

The leader *labels* a forwarded batch's first entry with the follower's request ID, and only appends
the batch in the term that it was forwarded in. By watching entries commit, the follower can tell
what happened:

* **Found:** the label appears, so the local state machine will produce the results.
* **Lost:** an entry from a later term commits first. Terms never decrease within a log, so the
  batch can never commit and is safe to resend.
* **Neither, for an election timeout:** the request was probably dropped. The follower asks the
  leader to cancel it, and resends it if the leader agrees.

Tracing ends without an answer if the follower might have missed the label, because it installed a
snapshot or received entries whose labels are unknown (see :data:`raft.core.model.Label`).
"""

from collections.abc import Sequence
from dataclasses import dataclass

from raft.core.model import Entry
from raft.core.node import RaftNode


@dataclass(slots=True)
class _Trace:
    """A batch that was forwarded in ``term`` and isn't among the entries up to ``checked``."""

    term: int
    checked: int
    cancel_at_tick: int


class Tracer:
    """Looks for a node's forwarded batches in its committed entries. It performs no I/O."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node
        self._traces: dict[int, _Trace] = {}

    def __contains__(self, context: int) -> bool:
        return context in self._traces

    def begin(self, context: int) -> None:
        """Trace a batch that was just forwarded."""
        state = self._node.state
        checked = max(state.log.commit, state.verified)  # these entries predate the batch
        cancel_at_tick = state.tick_count + state.config.election_ticks
        self._traces[context] = _Trace(state.term, checked, cancel_at_tick)

    def end(self, context: int) -> None:
        """Stop tracing a batch, if it's still being traced."""
        self._traces.pop(context, None)

    def tick(self) -> None:
        """Ask the leader to cancel each missing batch, once per election timeout."""
        state = self._node.state
        for context, trace in self._traces.items():
            if state.tick_count >= trace.cancel_at_tick and trace.term == state.term:
                trace.cancel_at_tick = state.tick_count + state.config.election_ticks
                self._node.cancel(context, trace.checked)

    def scan(self, entries: Sequence[Entry]) -> dict[int, Entry | None]:
        """Check a Ready's committed entries. Call this before the core handles any more input.

        :returns: the batches that these entries settle, by request ID and oldest first. Each maps
            to its first entry if it was found, or to None if it was lost.
        """
        if not self._traces:
            return {}
        first, last = entries[0], entries[-1]
        labeled: dict[int, Entry] = {}
        last_unknown: dict[int, int] = {}  # by term
        for entry, label in zip(entries, self._node.state.log.labels_of(entries), strict=True):
            if label:
                labeled[label] = entry
            elif label is None:
                last_unknown[entry.term] = entry.index
        settled: dict[int, Entry | None] = {}
        for context, trace in tuple(self._traces.items()):
            may_have_missed = max(first.index - 1, last_unknown.get(trace.term, 0)) > trace.checked
            if context in labeled:
                settled[context] = labeled[context]
            elif last.term > trace.term and not may_have_missed:
                settled[context] = None
            trace.checked = max(trace.checked, last.index)
            if context in settled or may_have_missed:
                self.end(context)
        return settled
