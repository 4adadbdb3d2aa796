"""The worker's side of the agent socket: batching, connection loss, and reconnection."""

import time
from collections.abc import Iterator
from typing import Any

import gevent
import pytest

from service.domain.codec import encode
from service.domain.commands import KvPut
from service.domain.results import decode
from service.errors import BackendError, NoLeader, OutcomeUnknown, RequestFailed, RequestRejected
from service.ipc import client as module
from service.ipc import protocol, waiting
from service.ipc.client import AgentClient
from service.ipc.waiting import IN_FLIGHT_BARRIERS_MAX


def put(key: str, value: bytes = b"v") -> bytes:
    """Encode a put command."""
    return encode(KvPut(key.encode(), value))


def outcome(call: Any, *arguments: Any, **options: Any) -> Any:
    """Return a call's result or exception."""
    try:
        return call(*arguments, **options)
    except BackendError as error:
        return error


@pytest.fixture
def apart(worker: Any) -> Iterator[Any]:
    """Return a worker whose agent has stopped listening."""
    worker.agent.stop()
    worker.until(lambda: not worker.client.connected)
    return worker


def test_handshake_sends_version_and_process_id(worker: Any) -> None:
    hello = worker.agent.frames[0]
    assert isinstance(hello, protocol.Hello)
    assert hello.version == protocol.VERSION
    assert worker.client.node_state == worker.agent.node_state


def test_agent_of_another_version_is_refused(worker: Any, caplog: pytest.LogCaptureFixture) -> None:
    worker.agent.hello = protocol.Hello(protocol.VERSION + 1, 1)
    other = AgentClient(worker.agent.path)
    other.start()
    worker.until(lambda: "does not use version" in caplog.text)
    assert not other.connected
    other.close()


def test_concurrent_proposals_share_one_frame(worker: Any) -> None:
    jobs = [gevent.spawn(worker.client.propose, put(f"k{number}")) for number in range(50)]
    gevent.joinall(jobs, raise_error=True)
    frames = worker.agent.received(protocol.Propose)
    assert [len(frame.ids) for frame in frames] == [50]
    assert [decode(job.value).index for job in jobs] == list(range(4, 54))


def test_large_proposals_are_split_into_frames(worker: Any) -> None:
    """Frames are capped at about 1 MB, so that large values don't delay other requests."""
    jobs = [
        gevent.spawn(worker.client.propose, put(f"k{number}", b"x" * 300_000))
        for number in range(8)
    ]
    gevent.joinall(jobs, raise_error=True)
    frames = worker.agent.received(protocol.Propose)
    assert [len(frame.ids) for frame in frames] == [4, 4]
    assert [decode(job.value).index for job in jobs] == list(range(4, 12))


def test_proposals_above_the_in_flight_limit_are_refused(
    worker: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(waiting, "IN_FLIGHT_BYTES_MAX", 1000)
    worker.agent.mute = True
    first = gevent.spawn(outcome, worker.client.propose, put("a", b"x" * 900), timeout=60)
    gevent.sleep(0)
    with pytest.raises(RequestRejected, match="would exceed 1000 bytes"):
        worker.client.propose(put("b", b"x" * 900))
    worker.until(lambda: worker.agent.received(protocol.Propose))
    worker.client._expire(time.monotonic() + 60)
    worker.until(first.ready)
    assert isinstance(first.value, OutcomeUnknown)
    worker.agent.mute = False
    assert worker.client.propose(put("c", b"x" * 900))


def test_shared_read_barrier_uses_the_lease_only_if_all_its_reads_allow_it(worker: Any) -> None:
    for leases in ([True, True], [True, False], [False]):
        gevent.joinall(
            [gevent.spawn(worker.client.barrier, lease=lease) for lease in leases], raise_error=True
        )
    assert [barrier.lease for barrier in worker.agent.received(protocol.Barrier)] == [
        True,
        False,
        False,
    ]


def test_new_read_does_not_share_a_read_barrier_that_was_already_sent(worker: Any) -> None:
    """New reads share the next barrier, which is sent when any in-flight barrier completes."""
    agent = worker.agent
    early = []
    agent.mute = True
    for count in range(1, IN_FLIGHT_BARRIERS_MAX + 1):
        early.append(gevent.spawn(worker.client.barrier))
        worker.until(lambda count=count: len(agent.received(protocol.Barrier)) == count)
    late = [gevent.spawn(worker.client.barrier) for _ in range(5)]
    gevent.sleep(0.01)
    assert len(agent.received(protocol.Barrier)) == IN_FLIGHT_BARRIERS_MAX
    agent.mute = False
    sock = next(iter(agent._sockets))
    answered = agent.received(protocol.Barrier)[-1]
    sock.sendall(protocol.frame(protocol.BarrierPassed(answered.id, 7, 1)))
    worker.until(early[-1].ready)
    gevent.joinall(late, raise_error=True)
    assert early[-1].value == (7, 1)
    assert {job.value for job in late} == {(3, 1)}
    assert len(agent.received(protocol.Barrier)) == IN_FLIGHT_BARRIERS_MAX + 1
    assert not any(job.ready() for job in early[:-1])
    sock.sendall(
        protocol.frame(protocol.BarrierPassed(agent.received(protocol.Barrier)[0].id, 8, 1))
    )
    worker.until(early[0].ready)
    assert early[0].value == (8, 1)


@pytest.mark.parametrize(
    ("kind", "error"),
    [
        ("no-leader", NoLeader),
        ("rejected", RequestRejected),
        ("failed", RequestFailed),
        ("unknown", OutcomeUnknown),
        ("of later", OutcomeUnknown),
    ],
)
def test_agent_failures_become_errors_with_an_outcome(
    worker: Any, kind: str, error: type[BackendError]
) -> None:
    worker.agent.failing = kind
    with pytest.raises(error):
        worker.client.propose(put("a"))
    with pytest.raises(error):
        worker.client.barrier()
    worker.agent.failing = ""
    assert worker.client.barrier() == (3, 1)


def test_sent_proposal_has_an_unknown_outcome_if_the_socket_breaks(worker: Any) -> None:
    """The proposal is never resent, because it may already have been applied."""
    worker.agent.drop_on_propose = True
    with pytest.raises(OutcomeUnknown):
        worker.client.propose(put("a"))
    worker.agent.drop_on_propose = False
    worker.until(lambda: worker.client.connected)
    assert worker.client.propose(put("b"))
    assert [command.ids for command in worker.agent.received(protocol.Propose)] == [[1], [2]]
    assert worker.reader.get(b"a").row.modify_index == 4


def test_requests_made_while_the_agent_is_down_succeed_once_it_starts(apart: Any) -> None:
    assert not apart.client.node_state.leader_known
    proposal = gevent.spawn(apart.client.propose, put("a"))
    read = gevent.spawn(apart.client.barrier)
    gevent.sleep(0.05)
    assert not proposal.ready()
    apart.agent.start()
    gevent.joinall([proposal, read], timeout=30, raise_error=True)
    assert decode(proposal.value).ok
    assert read.value[0] >= 3
    assert apart.client.node_state.leader_known


def test_pending_barrier_is_resent_after_reconnecting(worker: Any) -> None:
    worker.agent.mute = True
    read = gevent.spawn(worker.client.barrier)
    worker.until(lambda: worker.agent.received(protocol.Barrier))
    worker.agent.mute = False
    worker.agent.drop()
    worker.until(read.ready)
    assert read.value == (3, 1)


def test_unsent_request_is_rejected_at_its_timeout(apart: Any) -> None:
    proposal = gevent.spawn(outcome, apart.client.propose, put("a"), timeout=0.05)
    read = gevent.spawn(outcome, apart.client.barrier, timeout=0.05)
    apart.until(lambda: proposal.ready() and read.ready())
    assert isinstance(proposal.value, RequestRejected)
    assert isinstance(read.value, OutcomeUnknown)
    apart.agent.start()
    apart.until(lambda: apart.client.connected)
    assert decode(apart.client.propose(put("b"))).index == 4
    assert [frame.ids for frame in apart.agent.received(protocol.Propose)] == [[2]]


def test_sent_proposal_has_an_unknown_outcome_at_its_timeout(worker: Any) -> None:
    """A late response is ignored."""
    worker.agent.mute = True
    proposal = gevent.spawn(outcome, worker.client.propose, put("a"), timeout=60)
    early = gevent.spawn(outcome, worker.client.barrier, timeout=60)
    worker.until(lambda: worker.agent.received(protocol.Barrier))
    worker.agent.mute = False
    late = gevent.spawn(worker.client.barrier, timeout=3600)
    gevent.sleep(0)
    worker.client._expire(time.monotonic() + 60)
    worker.until(lambda: proposal.ready() and early.ready() and late.ready())
    assert isinstance(proposal.value, OutcomeUnknown)
    assert isinstance(early.value, OutcomeUnknown)
    assert late.value == (3, 1)
    sock = next(iter(worker.agent._sockets))
    sock.sendall(protocol.frame(protocol.Results([1, 99], [b"late", b"unknown"])))
    assert worker.client.barrier() == (3, 1)


def test_status_returns_the_agents_report_or_none(worker: Any) -> None:
    assert worker.client.status()["name"] == "n1"
    worker.agent.stop()
    worker.until(lambda: not worker.client.connected)
    with pytest.raises(NoLeader):
        worker.client.status()


def test_subscription_is_renewed_after_reconnecting(worker: Any) -> None:
    """Listeners are notified that anything may have changed while disconnected."""
    seen: list[protocol.Changed] = []
    worker.client.on_changed = seen.append
    assert worker.client.subscribe(on=True) == 3
    worker.client.propose(put("a"))
    worker.until(lambda: len(seen) == 1)
    assert (seen[0].index, seen[0].keys) == (4, [b"a"])
    worker.agent.drop()
    worker.until(lambda: len(seen) == 2)
    assert seen[1].everything
    worker.client.subscribe(on=False)
    worker.client.propose(put("b"))
    worker.client.barrier()
    assert len(seen) == 2


def test_failing_listener_does_not_break_the_connection(
    worker: Any, caplog: pytest.LogCaptureFixture
) -> None:

    def fail(_: Any) -> None:
        raise ZeroDivisionError

    worker.client.on_state = fail
    worker.agent.update_state(applied=9)
    worker.until(lambda: "listener failed" in caplog.text)
    assert worker.client.barrier() == (3, 1)


def test_split_frames_are_joined_and_oversized_ones_refused(
    worker: Any, caplog: pytest.LogCaptureFixture
) -> None:
    sock = next(iter(worker.agent._sockets))
    data = protocol.frame(protocol.NodeState(True, False, 1.0, 77, 1, False, ""))
    for position in range(len(data)):
        sock.sendall(data[position : position + 1])
        gevent.sleep(0)
    worker.until(lambda: worker.client.node_state.applied == 77)
    sock.sendall(b"\xff\xff\xff\xff")
    worker.until(lambda: "a frame of 4294967295 bytes" in caplog.text)
    worker.until(lambda: worker.client.connected)
    assert worker.client.barrier() == (3, 1)


def test_closing_fails_waiting_requests(apart: Any) -> None:
    proposal = gevent.spawn(outcome, apart.client.propose, put("a"))
    read = gevent.spawn(outcome, apart.client.barrier)
    gevent.sleep(0)
    apart.client.close()
    gevent.joinall([proposal, read], timeout=30)
    assert isinstance(proposal.value, RequestRejected)
    assert isinstance(read.value, OutcomeUnknown)


def test_requests_time_out_early_while_the_agent_is_unreachable(
    apart: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Unsent requests use the leader timeout. Once sent, they get the full request timeout."""
    monkeypatch.setattr(module, "UNREACHABLE_SECONDS_MAX", 0.05)
    proposal = gevent.spawn(outcome, apart.client.propose, put("a"))
    read = gevent.spawn(outcome, apart.client.barrier)
    apart.until(lambda: proposal.ready() and read.ready())
    assert isinstance(proposal.value, RequestRejected)
    assert isinstance(read.value, OutcomeUnknown)
    monkeypatch.setattr(module, "UNREACHABLE_SECONDS_MAX", 60.0)
    proposal = gevent.spawn(outcome, apart.client.propose, put("b"), timeout=3600.0)
    gevent.sleep(0)
    apart.agent.mute = True
    apart.agent.start()
    apart.until(lambda: apart.agent.received(protocol.Propose))
    assert apart.client._proposals._by_id[2].deadline > time.monotonic() + 3000
    apart.agent.drop()
    apart.until(proposal.ready)
    assert isinstance(proposal.value, OutcomeUnknown)


def test_closed_client_fails_pending_and_new_requests(worker: Any) -> None:
    worker.agent.mute = True
    sent = gevent.spawn(outcome, worker.client.propose, put("a"))
    read = gevent.spawn(outcome, worker.client.barrier)
    worker.until(lambda: worker.agent.received(protocol.Propose))
    worker.client.close()
    gevent.joinall([sent, read], timeout=30)
    assert isinstance(sent.value, OutcomeUnknown)
    assert isinstance(read.value, BackendError)
    for late in (outcome(worker.client.propose, put("b")), outcome(worker.client.barrier)):
        assert isinstance(late, RequestRejected)
        assert str(late) == "the worker is stopping"
    assert isinstance(outcome(worker.client.status), NoLeader)


def test_gathered_write_is_sent_without_a_further_event(worker: Any) -> None:
    """A write that's held for batching is sent even if no other write arrives."""
    client = worker.client
    client._barriers.readers = lambda _now: waiting.READERS_MIN
    gevent.joinall([gevent.spawn(client.propose, put(key)) for key in "ab"], raise_error=True)
    assert client.propose(put("c"))
