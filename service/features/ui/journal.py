"""In-memory journal of the last 24 hours of cluster events, such as elections and outages.

Every node records its own journal, even when nobody has the UI open. The overview merges them, so a
restarted node can still show what the others observed. ``docs/design/web-ui.md`` lists the event
kinds.
"""

from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from service.features.ui.model import Event

EVENTS_MAX = 100
RETENTION_MS = 24 * 3_600_000
OUTAGE_MS_MIN = 3_000
"""Leaderless periods shorter than this are treated as normal elections rather than outages."""


class ClusterView(NamedTuple):
    """One node's view of the cluster. Nodes are identified by name.

    :param leader: None if there's no known leader.
    :param members: empty if the node isn't part of a cluster.
    """

    leader: str | None = None
    term: int = 0
    members: frozenset[str] = frozenset()
    unreachable: frozenset[str] = frozenset()


class Journal:
    """The cluster events that this node has observed.

    :param node: this node's name.
    :param now_ms: the node's start time, as a Unix timestamp in milliseconds.
    """

    def __init__(self, node: str, now_ms: int) -> None:
        self._node = node
        self._events = deque([Event(now_ms, "started", node, 0, {})], maxlen=EVENTS_MAX)
        self._view = ClusterView()
        self._leader_term = 0
        self._outage: Event | None = None

    def events(self, now_ms: int) -> list[Event]:
        """Return the events from the last 24 hours."""
        return [event for event in self._events if event.at_ms > now_ms - RETENTION_MS]

    def record(self, view: ClusterView, now_ms: int) -> None:
        """Record how ``view`` differs from the previous one. Call this about once a second."""

        def add(kind: str, node: str, **details: str) -> None:
            self._events.append(Event(now_ms, kind, node, view.term, dict(details)))

        before = self._view
        if before.leader and not view.leader:
            self._outage = Event(now_ms, "outage", self._node, view.term, {})
        self._extend_outage(now_ms, is_over=view.leader is not None)
        if not view.members:
            self._view = before._replace(leader=None)
            return
        for node in sorted(view.unreachable - before.unreachable):
            add("down", node, observer=self._node)
        for node in sorted((before.unreachable - view.unreachable) & view.members):
            add("back", node)
        if view.leader and view.term != self._leader_term:
            self._leader_term = view.term
            add("elected", view.leader)
        if before.members and view.members != before.members:
            add("members", self._node, members=", ".join(sorted(view.members)))
        self._view = view

    def _extend_outage(self, now_ms: int, *, is_over: bool) -> None:
        outage = self._outage
        if outage and now_ms - outage.at_ms >= OUTAGE_MS_MIN:
            # Empty details mean that it isn't in the journal yet. Later calls update it in place.
            if not outage.details:
                self._events.append(outage)
            outage.details.update(duration_ms=now_ms - outage.at_ms, over=is_over)
        if is_over:
            self._outage = None


def merge(events: Iterable[Event]) -> list[Event]:
    """Merge events from several journals and return the most recent ones, oldest first.

    If several nodes reported the same event, only the earliest report is kept.
    """
    merged = []
    last_states: dict[object, object] = {}
    for event in sorted(events, key=lambda event: event.at_ms):
        subject, state = _subject_and_state(event)
        if last_states.get(subject) != state:
            last_states[subject] = state
            merged.append(event)
    return merged[-EVENTS_MAX:]


def known_since_ms(merged: list[Event], started_at_ms: int, now_ms: int) -> int:
    """Return the timestamp after which the result of :func:`merge` is complete.

    :param started_at_ms: when the oldest journal started. Journals don't survive a restart.
    """
    oldest_kept_ms = merged[0].at_ms if len(merged) >= EVENTS_MAX else 0
    return max(now_ms - RETENTION_MS, started_at_ms, oldest_kept_ms)


def _subject_and_state(event: Event) -> tuple[tuple[object, ...], object]:
    """Return an event's subject and the subject's new state, to detect duplicate events."""
    match event.kind:
        case "down" | "back":
            return ("reachable", event.node), event.kind
        case "elected":
            return ("leader", event.term), event.node
        case "members":
            return ("members",), event.details.get("members")
        case _:
            return (event.kind, event.node), event.at_ms
