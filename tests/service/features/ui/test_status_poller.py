"""Which Raft events a node records and shares with its peers."""

import asyncio
from types import SimpleNamespace
from unittest.mock import MagicMock

import msgspec
import pytest

from raft.core.messages import Heartbeat, ProposeRequest, VoteResponse
from raft.core.model import Configuration, Member
from service.features.ui import journal, raft_events, status_poller
from service.features.ui.journal import ClusterView, Journal
from service.features.ui.model import STEPS_MAX, Event, NodeStatus, TrafficReport
from service.features.ui.raft_events import EventLog, Recorder
from service.ipc.traffic import Traffic
from service.settings import load
from service.settings.rules import browser_url


@pytest.fixture
def server() -> MagicMock:
    """A server whose members a, b, and c have the IDs A, B, and C."""
    made = MagicMock(node_id="A")
    members = tuple(Member(name.upper(), name, f"{name}:1") for name in "abc")
    made.driver.node.configuration = Configuration(members)
    return made


def test_all_votes_but_only_some_heartbeats_are_recorded(
    server: MagicMock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Commands are never recorded."""
    now = [1.0]
    events = []
    monkeypatch.setattr(raft_events, "time", SimpleNamespace(monotonic=lambda: now[0]))
    recorder = Recorder(server, events.append)
    beats = (Heartbeat("A", "B", 1, 1, 1, 0), Heartbeat("A", "C", 1, 1, 1, 0))
    others = (VoteResponse("B", "A", 1, granted=True), ProposeRequest("B", "A", 1, 1, (b"x",)))
    for _ in range(2):
        server.driver.tap((*beats, *others) * 3)
        now[0] += raft_events.SAMPLE_SECONDS
    assert [event.kind for event in events] == (["heartbeat"] * 2 + ["vote"] * 3) * 2
    assert (events[-1].node, events[-1].details) == ("b", {"to": "a", "granted": True})
    recorder.stop()
    assert server.driver.tap is None


def test_raft_event_log_accepts_out_of_range_cursors() -> None:
    """A slow reader gets the newest events, and a new reader gets none."""
    log = EventLog()
    for term in range(raft_events.EVENTS_MAX + 5):
        log.add(Event(0, "role", "a", term, {}))
    assert log.after(log.cursor - 2) == log.after(1)[-2:]
    assert log.after(-(2**80))[0].term == 5
    assert log.after(0) == log.after(log.cursor) == log.after(2**80) == []


def test_survey_merges_messages_and_traffic_without_duplicates(
    server: MagicMock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each message reaches a stream once. The traffic of all workers is added up, and limited."""
    node = MagicMock(running=server, cluster_id="c1")
    node.identity = SimpleNamespace(name="a", incarnation="A")
    monkeypatch.setattr(
        status_poller, "node_status", lambda *_: NodeStatus(0, 0, "1", "http://a", 0)
    )
    poller = status_poller.StatusPoller(node, "http://a")

    async def ask(cluster_id: str) -> tuple[int, bytes]:
        return poller.handle_peer(msgspec.json.encode(status_poller.Request(cluster_id, "b", 1, 0)))

    assert asyncio.run(ask("another"))[0] == 409
    asyncio.run(ask("c1"))
    server.driver.tap(tuple(VoteResponse(*pair, 1, granted=True) for pair in ("AB", "AC", "CA")))

    async def count() -> None:
        for twice in range(4 * STEPS_MAX):
            await poller.add_traffic(TrafficReport(twice // 2, Traffic(reads={7: 1})))

    asyncio.run(count())
    response = msgspec.json.decode(asyncio.run(ask("c1"))[1], type=status_poller.Response)
    assert [(event.node, event.details["to"]) for event in response.events] == [("a", "c")]
    assert list(response.histograms.values()) == [Traffic(reads={7: 2})] * (STEPS_MAX + 1)


def test_outage_seen_by_two_nodes_is_listed_once() -> None:
    """A brief election doesn't count as an outage."""
    a, b = Journal("a", 0), Journal("b", 1)
    well = ClusterView("b", 1, frozenset("abc"))
    for second, view, observers in [
        (1, well, (a, b)),
        (2, well._replace(leader=None), (a, b)),
        (3, well._replace(term=2), (a, b)),
        (4, well._replace(term=2, unreachable=frozenset("c")), (a, b)),
        (5, ClusterView(None, 2, well.members, frozenset("c")), (a,)),
        (9, ClusterView(), (a,)),
        (65, ClusterView("a", 3, well.members), (a, b)),
        (99, ClusterView("a", 3, frozenset("ab")), (a, b)),
    ]:
        for observer in observers:
            observer.record(view, second * 1000)
    merged = journal.merge(a.events(99_000) + b.events(99_000))
    assert [(event.at_ms // 1000, event.kind, event.node, event.details) for event in merged] == [
        (0, "started", "a", {}),
        (0, "started", "b", {}),
        (1, "elected", "b", {}),
        (3, "elected", "b", {}),
        (4, "down", "c", {"observer": "a"}),
        (5, "outage", "a", {"duration_ms": 60_000, "over": True}),
        (65, "back", "c", {}),
        (65, "elected", "a", {}),
        (99, "members", "a", {"members": "a, b"}),
    ]


def test_cluster_event_journal_drops_events_beyond_its_count_and_age_limits() -> None:
    kept = Journal("a", 0)
    for term in range(1, 1_001):
        kept.record(ClusterView("a", term, frozenset("a")), term)
    assert len(kept.events(1_000)) == journal.EVENTS_MAX
    assert [event.term for event in kept.events(journal.RETENTION_MS + 999)] == [1_000]


def test_configured_browser_address_wins_over_the_api_address() -> None:
    """The API address may not be reachable from a browser."""
    given = {"KVORUM_API_ADVERTISE": "node1:8500"}
    assert browser_url(load(given)) == "http://node1:8500"
    given["KVORUM_BROWSER_URL"] = "https://proxy/one/"
    assert browser_url(load(given)) == "https://proxy/one"
