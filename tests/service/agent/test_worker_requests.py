"""How the agent handles web workers' requests and broadcasts updates to them."""

import asyncio
import time
from contextlib import closing
from typing import Any

import msgspec
import pytest

from raft.errors import (
    ApplyTimeout,
    LeadershipLost,
    NotLeader,
    ProposalTimeout,
    ProposalTooLarge,
    RaftError,
)
from raft.testing.servers import Servers
from service.agent import worker_requests as module
from service.domain.levels import FEATURE_LEVEL, WRITABLE_LEVEL
from service.domain.results import CommandFailed, encode
from service.errors import RequestRejected
from service.ipc import protocol
from service.ipc.condition import Condition
from service.ipc.membership import Reply
from service.ipc.shared_memory import SharedMemoryReader, slot_for_key
from service.settings import load
from service.settings.reloadable import reloadable_values
from service.store.changes import Changes
from tests.support.agent.fake_workers import Node, Worker


async def test_only_reads_are_served_below_the_writable_level() -> None:
    with Node() as node:
        node.serve()
        node.machine.store.level = WRITABLE_LEVEL - 1
        node.ask(protocol.Propose([4, 7], [b"a", b"b"]))
        assert node.server.proposed == []
        assert node.worker.last().ids == [4, 7]
        error = protocol.to_error(node.worker.last())
        assert type(error) is RequestRejected
        assert f"migrates from feature level {WRITABLE_LEVEL - 1}" in str(error)
        node.ask(protocol.Barrier(8))
        assert node.server.reads

        node.machine.store.level = WRITABLE_LEVEL
        node.ask(protocol.Propose([9], [b"a"]))
        assert node.server.proposed


async def test_failed_command_does_not_affect_others_in_its_frame() -> None:
    with Node() as node:
        node.serve()
        node.ask(protocol.Propose([4, 7], [b"a", b"b"]))
        [(_, settle)] = node.server.proposed
        settle((encode(CommandFailed(12, "taken")), b"2"))
        failed, others = node.worker.sent
        assert (failed.ids, failed.kind) == ([4], "failed")
        assert failed.reason == "the command at index 12 failed, nothing was changed: taken"
        assert others.results[1] == b"2"


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (NotLeader(), "no-leader"),
        (ProposalTooLarge(9, 5), "rejected"),
        (LeadershipLost("lost"), "unknown"),
        (ProposalTimeout(2.0), "unknown"),
    ],
)
@pytest.mark.parametrize("at_once", [True, False])
async def test_worker_is_told_whether_a_failed_write_was_rejected_or_has_an_unknown_outcome(
    error: RaftError, kind: str, at_once: bool
) -> None:
    with Node() as node:
        node.serve()
        node.server.refuse = error if at_once else None
        node.ask(protocol.Propose([1, 2], [b"a", b"b"]))
        for _, settle in node.server.proposed:
            settle(error)
        assert node.worker.sent == [protocol.Failed([1, 2], kind, str(error))]


async def test_barrier_for_single_keys_only_waits_for_entries_that_can_affect_them() -> None:
    with Node() as node:
        node.serve()
        memory = node.requests.lease
        node.ask(protocol.Barrier(3, slots=[slot_for_key(b"a"), slot_for_key(b"b")]))
        narrow = node.server.narrow
        assert narrow(5) == 5  # a follower records nothing
        for index, keys in (6, [b"other"]), (7, [b"b"]), (8, [b"other"]):
            memory.record(index, keys)
        assert [narrow(index) for index in (6, 8, 9)] == [6, 7, 9]
        memory.record(9, None)
        memory.record(10, [b"other"])
        assert narrow(10) == 9


@pytest.mark.parametrize(
    ("barrier", "settled"),
    [(protocol.Barrier(1), 12), (protocol.Barrier(1, slots=[9]), 0), (protocol.AwaitApplied(1), 0)],
)
async def test_only_a_complete_barrier_settles_acknowledged_writes(
    barrier: protocol.FromWorker, settled: int
) -> None:
    with Node() as node, closing(SharedMemoryReader(node.requests.lease.path)) as memory:
        node.serve()
        node.ask(barrier)
        node.server.reads[0](12)
        assert (node.worker.last(), memory.settled()) == (protocol.BarrierPassed(1, 12, 4), settled)


async def test_read_barrier_returns_the_read_index_and_the_state_file_generation() -> None:
    with Node() as node:
        node.serve()
        node.ask(protocol.Barrier(3))
        node.server.reads[0](12)
        assert node.worker.last() == protocol.BarrierPassed(3, 12, 4)
        node.ask(protocol.Barrier(4, lease=True))
        assert node.server.leases == [False, True]
        node.server.reads[1](NotLeader())
        assert node.worker.last() == protocol.Failed([4], "no-leader", str(NotLeader()))
        node.server.refuse = NotLeader()
        node.ask(protocol.Barrier(5))
        assert node.worker.last() == protocol.Failed([5], "no-leader", str(NotLeader()))


async def test_slow_apply_is_not_reported_as_a_missing_leader() -> None:
    """A read can time out behind a large delete or a restore while the leader is healthy."""
    with Node() as node:
        node.serve()
        node.ask(protocol.Barrier(3))
        node.server.reads[0](ApplyTimeout())
        assert node.worker.last() == protocol.Failed([3], "behind", str(ApplyTimeout()))


async def test_read_barrier_begun_before_a_write_is_not_used_for_cached_reads() -> None:
    """The earlier barrier may not cover the write."""
    with Node() as node:
        node.serve()
        view = SharedMemoryReader(node.requests.lease.path)
        for message in (protocol.Barrier(1), protocol.Barrier(2), protocol.Propose([3], [b"a"])):
            node.ask(message)
        node.server.reads[0](12)
        assert view.settled() == 12
        node.server.proposed[0][1]((b"1",))
        node.server.reads[1](12)
        assert view.settled() == 0
        node.ask(protocol.Barrier(4))
        node.server.reads[2](13)
        assert view.settled() == 13
        node.requests.retire()
        assert view.settled() == 0
        view.close()


async def test_requests_wait_until_the_cluster_has_formed() -> None:
    with Node() as node:
        node.ask(protocol.Propose([1], [b"a"]))
        node.ask(protocol.Barrier(2))
        await asyncio.sleep(0.01)
        assert node.worker.sent == []
        node.serve()
        while not (node.server.proposed and node.server.reads):  # noqa: ASYNC110 - the handler's own tasks run meanwhile
            await asyncio.sleep(0)
        node.server.reads[0](1)
        assert node.worker.sent == [protocol.BarrierPassed(2, 1, 4)]


async def test_request_times_out_if_no_cluster_forms() -> None:
    with Node(patience=0.02) as node:
        reason = "waiting for n3 to form the cluster"
        node.conditions.report(Condition.JOINING, reason)
        node.ask(protocol.Propose([1, 2], [b"a", b"b"]))
        node.ask(protocol.Barrier(3))
        while len(node.worker.sent) < 2:  # noqa: ASYNC110 - the handler's own tasks run meanwhile
            await asyncio.sleep(0.001)
        assert node.worker.sent == [
            protocol.Failed([1, 2], "no-leader", reason),
            protocol.Failed([3], "no-leader", reason),
        ]
        node.serve()
        await asyncio.sleep(0.01)
        assert node.server.proposed == []


async def test_closing_cancels_waiting_requests() -> None:
    with Node() as node:
        before = asyncio.all_tasks()
        node.requests.open()
        node.ask(protocol.Barrier(3))
        await asyncio.sleep(0)
        assert asyncio.all_tasks() > before
        node.requests.close()
        await asyncio.sleep(0.01)
        assert asyncio.all_tasks() == before


async def test_only_subscribed_workers_are_notified_of_changes() -> None:
    """The subscription response includes the current index, so no change is missed."""
    with Node() as node:
        other = node.on_connect(Worker())
        node.on_connect()
        node.ask(protocol.Subscribe(6, on=True))
        assert (node.worker.watching, node.worker.last()) == (True, protocol.BarrierPassed(6, 9, 4))
        node.machine.changes.extend(
            [
                Changes(10, [b"a"], [], everything=False),
                Changes(11, [], [], everything=False),
                Changes(12, [], [b"p/"], False),
            ]
        )
        before = len(other.sent)
        node.requests.publish(12)
        assert node.worker.sent[-2:] == [
            protocol.Changed(10, [b"a"], []),
            protocol.Changed(12, [], [b"p/"]),
        ]
        assert len(other.sent) == before
        assert not node.machine.changes
        node.ask(protocol.Subscribe(7, on=False))
        node.machine.changes.append(Changes(13, [b"a"], [], everything=False))
        node.requests.publish(13)
        assert node.worker.last() == protocol.BarrierPassed(7, 9, 4)


async def test_replaced_state_is_announced_to_all_workers() -> None:
    """Even unsubscribed workers need the new state file generation."""
    with Node() as node:
        node.on_connect()
        node.machine.changes.append(Changes(13, [], [], everything=True))
        before = len(node.worker.sent)
        node.requests.publish(13)
        [state] = node.worker.sent[before:]
        assert (type(state), state.generation) == (protocol.NodeState, 4)


async def test_worker_gets_the_node_state_on_connect_and_change() -> None:
    with Node() as node:
        node.on_connect()
        assert node.worker.last() == protocol.NodeState(
            False,
            False,
            0.0,
            9,
            4,
            False,
            "the cluster is not formed yet",
            level=FEATURE_LEVEL,
            condition=Condition.JOINING,
        )
        node.serve()
        node.server.observers[0]("anything")
        state = node.worker.last()
        assert (state.leader_known, state.leading, state.reason) == (True, True, "")
        assert abs(state.contact - time.clock_gettime(time.CLOCK_BOOTTIME)) < 5
        node.server.leads = False
        node.server.leader = None
        node.requests.send_state()
        assert (node.worker.last().leader_known, node.worker.last().contact) == (
            False,
            state.contact,
        )
        node.requests.quit()
        assert node.worker.last().quitting
        gone = len(node.worker.sent)
        node.requests.on_disconnect(node.worker)  # type: ignore[arg-type]  # test double
        node.requests.send_state()
        assert len(node.worker.sent) == gone


async def test_node_state_is_sent_periodically(monkeypatch: pytest.MonkeyPatch) -> None:
    """These heartbeats let a worker detect a hung agent."""
    monkeypatch.setattr(module, "STATE_SECONDS", 0.001)
    with Node() as node:
        node.on_connect()
        node.requests.open()
        while len(node.worker.sent) < 5:  # noqa: ASYNC110 - the loop's timers run meanwhile
            await asyncio.sleep(0.001)


async def test_node_state_is_still_sent_during_shutdown() -> None:
    """Once Raft has stopped, the agent reports that there's no leader."""
    async with Servers("a") as servers:
        await servers.wait_for_leader()
        node = Node()
        node.serve(servers["a"])
        node.on_connect()
        assert node.worker.last().leader_known
        await servers.stop("a")
        node.requests.send_state()
        assert (node.worker.last().leader_known, node.worker.last().leading) == (False, False)


async def test_membership_requests_are_forwarded_and_answered() -> None:
    """Requests are rejected before Raft starts and after it stops."""

    async def answer(operation: bytes) -> Reply:
        return 200, {"asked": operation.decode()}

    async def answered(node: Node) -> tuple[int, dict[str, Any]]:
        before = len(node.worker.sent)
        node.ask(protocol.MembersRequest(5, b"x"))
        while not any(isinstance(sent, protocol.Members) for sent in node.worker.sent[before:]):  # noqa: ASYNC110 - the handler's task runs meanwhile
            await asyncio.sleep(0)
        told = next(
            sent for sent in node.worker.sent[before:] if isinstance(sent, protocol.Members)
        )
        assert told.id == 5
        return told.status, msgspec.json.decode(told.body)

    with Node() as node:
        status, refused = await answered(node)
        assert (status, refused["detail"], refused["outcome"]) == (
            503,
            "the cluster is not formed yet",
            "rejected",
        )
        node.conditions.clear(Condition.JOINING)
        node.serve(node.server, answer)
        assert await answered(node) == (200, {"asked": "x"})
        node.requests.retire()
        node.conditions.report(Condition.REMOVED, "this node was removed")
        status, refused = await answered(node)
        assert (status, refused["detail"]) == (503, "this node was removed")
        node.on_connect()
        assert (node.worker.last().leader_known, node.worker.last().reason) == (
            False,
            "this node was removed",
        )


async def test_settings_are_sent_first_and_after_each_change() -> None:
    first = load({"KVORUM_NAME": "n1"})
    second = load({"KVORUM_NAME": "n1", "KVORUM_LOG_LEVEL": "debug"})
    with Node() as node:
        node.requests.configure(first)
        node.on_connect()
        told, lease, state = node.worker.sent
        assert (told, type(state)) == (
            protocol.Configured(reloadable_values(first)),
            protocol.NodeState,
        )
        assert lease == protocol.Lease(str(node.requests.lease.path))
        node.requests.configure(second)
        assert node.worker.last() == protocol.Configured(reloadable_values(second))
        assert node.worker.last().values["log_level"] == "debug"
        assert node.on_connect(Worker()).sent[0] == node.worker.last()


@pytest.mark.parametrize("problems", [(), ("workers: no", "log_level: no")])
async def test_worker_gets_the_new_settings_before_the_reload_response(
    problems: tuple[str, ...],
) -> None:
    settings = load({"KVORUM_NAME": "n1"})
    with Node() as node:

        async def reload() -> tuple[str, ...]:
            await asyncio.sleep(0)
            if not problems:
                node.requests.configure(settings)
            return problems

        node.reload = reload
        node.on_connect()
        other = node.on_connect(Worker())
        node.ask(protocol.ReloadRequest(6))
        while not isinstance(node.worker.last(), protocol.Reloaded):  # noqa: ASYNC110 - the handler's task runs meanwhile
            await asyncio.sleep(0)
        assert node.worker.last() == protocol.Reloaded(6, list(problems))
        configured = [
            message for message in node.worker.sent if isinstance(message, protocol.Configured)
        ]
        assert len(configured) == (0 if problems else 1)
        assert not any(isinstance(message, protocol.Reloaded) for message in other.sent)


async def test_agent_answers_a_status_request_and_ignores_a_repeated_handshake() -> None:
    with Node() as node:
        node.ask(protocol.StatusRequest(8))
        node.ask(protocol.Hello(protocol.VERSION, 1))
        assert node.worker.sent == [protocol.Status(8, {"name": "n1"})]


async def test_log_monitor_at_debug_level_receives_the_request_logs_of_all_workers() -> None:
    with Node() as node:
        node.on_connect()
        other: Any = node.on_connect(Worker())
        for level, wanted in ((20, False), (1, True), (0, False), (10, True)):
            node.ask(protocol.Monitor(level))
            assert other.last().log_requests is wanted
        line = protocol.Logged(10, 0, "http", "GET /")
        node.requests.handle(other, line)
        assert (node.worker.last(), line in other.sent) == (line, False)
