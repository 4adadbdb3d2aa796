"""Tests that startup and shutdown release every resource exactly once, even when interrupted."""

import asyncio
import re
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from raft import (
    AddLearner,
    Boundary,
    Configuration,
    HardState,
    MachineFailed,
    Member,
    NodeStopped,
    OutcomeUnknown,
    Ports,
    RaftError,
    RaftServer,
    StorageCorrupt,
)
from raft.core.messages import TimeoutNow
from raft.storage.snapshots import FileSnapshots
from raft.storage.sqlite import SqliteLog
from raft.testing.local import LocalCluster
from raft.testing.servers import FAST_CONFIG, Gate, ListMachine, Servers, until
from raft.transport.http import HttpTransport
from raft.transport.http_server import HttpServer

SHORT_LOG = replace(FAST_CONFIG, snapshot_threshold_entries=20, trailing_entries=5)


async def outcome(action: Coroutine[Any, Any, object]) -> Exception | None:
    """Return the exception that an operation raised, or None."""
    try:
        await action
    except (RaftError, OSError, RuntimeError) as error:
        return error
    return None


class SlowStart(ListMachine):
    """A state machine that blocks when asked for its applied index."""

    def __init__(self) -> None:
        super().__init__()
        self.start_gate = Gate()

    def applied(self) -> tuple[int, int]:
        self.start_gate.pass_through()
        return super().applied()


def slow(servers: Servers, name: str) -> tuple[RaftServer, Gate]:
    """Build a server that blocks in a worker thread during startup."""
    machine = servers.machines[name] = SlowStart()
    machine.start_gate.shut()
    return RaftServer(
        node_id=name, config=FAST_CONFIG, ports=servers.ports(name)
    ), machine.start_gate


async def test_a_stop_during_the_start_closes_the_server_once() -> None:
    servers = Servers("abc")
    server, gate = slow(servers, "a")
    starting = asyncio.create_task(outcome(server.start()))
    await until(lambda: gate.waiting, "the disk is read")
    stopping = asyncio.create_task(server.stop())
    await asyncio.sleep(0.02)
    assert not stopping.done()
    gate.open()
    await stopping
    assert isinstance(await starting, NodeStopped)
    assert servers.logs["a"].closed == 1
    with pytest.raises(NodeStopped):
        server.status()


@pytest.mark.gate
async def test_a_start_whose_caller_is_cancelled_is_undone() -> None:
    for turns in range(40):
        servers = Servers("abc")
        server = RaftServer(node_id="a", config=FAST_CONFIG, ports=servers.ports("a"))
        starting = asyncio.create_task(server.start())
        for _ in range(turns):
            await asyncio.sleep(0)
        starting.cancel()
        await asyncio.gather(starting, return_exceptions=True)
        if starting.cancelled() and turns:
            assert servers.logs["a"].closed == 1
        await server.stop()
        assert servers.logs["a"].closed <= 1
        again = await servers.start("a")
        await again.stop()


async def test_a_cancelled_start_returns_only_after_its_disk_thread_has_finished() -> None:
    """This lets the caller reuse the data directory immediately."""
    servers = Servers("abc")
    server, gate = slow(servers, "a")
    starting = asyncio.create_task(server.start())
    await until(lambda: gate.waiting, "the disk is read")
    starting.cancel()
    await asyncio.sleep(0.02)
    assert not starting.done()
    gate.open()
    with pytest.raises(asyncio.CancelledError):
        await starting
    assert servers.logs["a"].closed == 1


async def test_concurrent_stops_complete_even_if_one_is_cancelled() -> None:
    async with Servers("a") as servers:
        await servers.wait_for_leader()
        server = servers.running.pop("a")
        gate = servers.machines["a"].apply_gate
        gate.shut()
        waiting = asyncio.create_task(outcome(server.propose([b"x"])))
        await until(lambda: gate.waiting, "the machine is at work")
        stops = [asyncio.create_task(server.stop()) for _ in range(3)]
        await asyncio.sleep(0)
        stops[0].cancel()
        await asyncio.sleep(0.02)
        assert [stop.done() for stop in stops] == [True, False, False]
        assert servers.logs["a"].closed == 0
        gate.open()
        await asyncio.gather(*stops[1:])
        assert servers.logs["a"].closed == 1
        assert isinstance(await waiting, OutcomeUnknown)
        await server.stop()
        assert servers.logs["a"].closed == 1


async def test_a_second_start_is_refused() -> None:
    async with Servers("a") as servers:
        await servers.wait_for_leader()
        server = servers["a"]
        assert isinstance(await outcome(server.start()), RuntimeError)
        await server.propose([b"x"])
        await servers.stop("a")
        assert isinstance(await outcome(server.start()), RuntimeError)
        assert servers.logs["a"].closed == 1


@pytest.mark.gate
async def test_a_node_stops_cleanly_while_it_installs_a_snapshot() -> None:
    async with Servers("abc", config=SHORT_LOG, keeps=True) as servers:
        leader = await servers.wait_for_leader()
        late = next(name for name in "abc" if name != leader)
        await servers.stop(late)
        commands = [b"%d" % number for number in range(60)]
        for command in commands:
            await servers[leader].propose([command])
        await until(lambda: servers[leader].status().boundary_index > 0, "the log is compacted")
        gate = servers.machines[late].restore_gate
        gate.shut()
        server = await servers.start(late)
        await until(lambda: gate.waiting, "the snapshot is being installed")
        waiting = [
            asyncio.create_task(outcome(server.propose([b"x"]))),
            asyncio.create_task(outcome(server.barrier())),
        ]
        await asyncio.sleep(0)
        stopping = asyncio.create_task(servers.stop(late))
        await asyncio.sleep(0.02)
        assert not stopping.done()
        assert all(task.done() for task in waiting)
        gate.open()
        await stopping
        await servers.start(late)
        await until(lambda: servers.machines[late].commands[:60] == commands, "it catches up")


async def test_a_stop_gives_a_running_transfer_an_unknown_outcome() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].propose([b"x"])
        target = next(name for name in "abc" if name != leader)
        servers.network.drop = lambda message: isinstance(message, TimeoutNow)
        waiting = asyncio.create_task(outcome(servers[leader].transfer(target)))
        held = asyncio.create_task(outcome(servers[leader].propose([b"y"])))
        await asyncio.sleep(0)
        await servers.stop(leader)
        assert isinstance(await waiting, OutcomeUnknown)
        assert isinstance(await held, NodeStopped)
        servers.network.drop = lambda _message: False


def asked(
    operation: str, leader: RaftServer, follower: RaftServer, newcomer: str
) -> Coroutine[Any, Any, object]:
    """Start one of the operations that a caller can await."""
    calls: dict[str, Callable[[], Coroutine[Any, Any, object]]] = {
        "propose": lambda: follower.propose([b"x"]),
        "barrier": follower.barrier,
        "change": lambda: leader.change(AddLearner(Member(newcomer, newcomer, newcomer))),
        "transfer": lambda: leader.transfer(follower.node_id),
        "failure": leader.failure,
        "hand_over": lambda: leader.hand_over(5),
        "retire": lambda: follower.retire(5),
    }
    return calls[operation]()


@pytest.mark.gate
@pytest.mark.parametrize(
    "operation", ["propose", "barrier", "change", "transfer", "failure", "hand_over", "retire"]
)
async def test_cancelling_a_call_at_any_moment_leaves_no_pending_request_behind(
    operation: str,
) -> None:
    async with Servers("abc") as servers:
        for turns in (0, 1, 2, 3, 4, 6, 8, 12):
            leader = await servers.wait_for_leader()
            await servers[leader].barrier()
            target = next(name for name in "abc" if name != leader)
            task = asyncio.ensure_future(
                asked(operation, servers[leader], servers[target], f"d{turns}")
            )
            for _ in range(turns):
                await asyncio.sleep(0)
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            await until(
                lambda: (
                    not any(server.driver.requests.waiting for server in servers.running.values())
                ),
                "nobody waits",
            )
            if operation == "retire":
                await servers.stop(target)
                await servers.start(target)
            await servers[await servers.wait_for_leader()].propose([b"%d" % turns])


async def test_a_local_cluster_that_fails_to_start_leaves_no_thread_or_task() -> None:
    machines = [ListMachine(), ListMachine(), ListMachine()]
    machines[1].position = (99, 9)
    with pytest.raises(StorageCorrupt):
        async with LocalCluster("abc", machines.pop):
            pytest.fail("it started")


async def test_a_task_that_awaits_server_failure_gets_an_error_on_a_normal_shutdown() -> None:
    async with Servers("a") as servers:
        waiting = [asyncio.create_task(outcome(servers["a"].failure())) for _ in range(2)]
        await servers.wait_for_leader()
        await servers.stop("a")
        for task in waiting:
            assert isinstance(await task, NodeStopped)


async def test_cancelling_a_task_that_awaits_server_failure_logs_no_error() -> None:
    """Python 3.14 reports the exception of a shielded future, so a normal stop logged an error."""
    reported: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, what: reported.append(what))
    async with Servers("a") as servers:
        waiting = asyncio.create_task(servers["a"].failure())
        await servers.wait_for_leader()
        waiting.cancel()
        await asyncio.wait((waiting,))
    assert reported == []


async def test_an_exception_in_an_observer_does_not_affect_the_node() -> None:
    heard: list[BaseException] = []
    asyncio.get_running_loop().set_exception_handler(
        lambda _loop, context: heard.append(context["exception"])
    )

    def raising(_told: object) -> None:
        raise KeyError("mine")

    servers = Servers("a")
    server = RaftServer(
        node_id="a", config=FAST_CONFIG, ports=servers.ports("a"), on_applied=raising
    )
    seen: list[object] = []
    end_raising = server.observe(raising)
    end_seeing = server.observe(seen.append)
    await server.start()
    assert await server.propose([b"x"]) == (b"2:x",)
    assert (len(seen) > 0, len(heard) > len(seen)) == (True, True)
    assert {type(error) for error in heard} == {KeyError}
    end_raising()
    end_seeing()
    end_seeing()
    before = len(seen)
    await server.change(AddLearner(Member("b", "b", "b")))
    assert len(seen) == before
    await server.stop()


@pytest.mark.parametrize(
    "results",
    [lambda good: good[:-1], lambda good: [*good, b""], lambda good: ["text"] * len(good)],
)
async def test_invalid_results_of_the_state_machine_stop_the_node(
    results: Callable[[list[bytes]], Any],
) -> None:
    """Otherwise, missing or extra results could be delivered to the wrong caller."""
    async with Servers("a") as servers:
        await servers.wait_for_leader()
        await servers["a"].propose([b"x"])
        machine = servers.machines["a"]
        good = machine.apply
        machine.apply = lambda entries, **_: results(good(entries))  # type: ignore[method-assign]  # injected bug
        assert isinstance(await outcome(servers["a"].propose([b"y"])), OutcomeUnknown)
        assert isinstance(await servers["a"].failure(), MachineFailed)


def open_files() -> list[str]:
    """List this process's open files and sockets."""
    found = []
    for name in Path("/proc/self/fd").iterdir():
        with suppress(OSError):
            found.append(str(name.readlink()))
    return sorted(
        re.sub(r"\d+", "#", link) for link in found if not link.startswith(("anon_inode", "/proc"))
    )


def ports_at(directory: Path, address: str, machine: ListMachine) -> Ports:
    """Build the real storage and transport adapters."""
    log = SqliteLog(directory)
    transport = HttpTransport(HttpServer(address), "a", "cluster")
    return Ports(
        log_store=log,
        stable_store=log,
        snapshot_store=FileSnapshots(directory / "snapshots"),
        transport=transport,
        machine=machine,
    )


@pytest.mark.gate
@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="open files are counted on Linux")
async def test_a_start_that_fails_leaves_nothing_behind(tmp_path: Path) -> None:
    member = Member("a", "a", "127.0.0.1:1")
    log = SqliteLog(tmp_path)
    log.reset(Boundary(configuration=Configuration(voters=(member,))), HardState())
    log.close()
    taken = HttpServer("127.0.0.1:0")
    await taken.start()
    ahead = ListMachine()
    broken = ListMachine()
    ahead.position = (99, 9)
    broken.applied = lambda: 1 // 0  # type: ignore[method-assign,assignment,return-value]  # injected bug
    plans: list[tuple[str, ListMachine, type[Exception]]] = [
        (taken.address, ListMachine(), OSError),
        ("127.0.0.1:0", ahead, StorageCorrupt),
        ("127.0.0.1:0", broken, ZeroDivisionError),
    ]
    await asyncio.to_thread(int)  # start the default executor's thread up front
    before = None
    for round_ in range(4):
        for address, machine, expected in plans:
            server = RaftServer(
                node_id="a", config=FAST_CONFIG, ports=ports_at(tmp_path, address, machine)
            )
            with pytest.raises(expected):
                await server.start()
            await server.stop()
        good = RaftServer(
            node_id="a",
            config=FAST_CONFIG,
            ports=ports_at(tmp_path, "127.0.0.1:0", ListMachine()),
        )
        await good.start()
        await good.propose([b"%d" % round_])
        await good.stop()
        now = (
            open_files(),
            [thread.name for thread in threading.enumerate() if thread.name.startswith("raft-")],
        )
        before = before or now
        assert now == before
    assert before is not None
    assert before[1] == []
    await taken.stop()
