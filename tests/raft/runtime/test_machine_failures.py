"""A bug in a state machine is logged, never blamed on the wrong entry, and never hangs a caller."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

import pytest

from raft import EntryUnknown, LeadershipLost, MachineFailed, NodeStopped, RaftConfig, RaftError
from raft.core.membership import AddLearner
from raft.core.model import Member
from raft.storage.machine import MemoryMachine
from raft.testing.local import LocalCluster
from raft.testing.servers import FAST_CONFIG, TIMEOUT_SECONDS, Servers, outcome, until


class Numbers(MemoryMachine):
    """A first attempt, which neither calls ``super().__init__()`` nor implements ``dump``."""

    def __init__(self) -> None:
        self.numbers: list[int] = []

    def execute(self, command: bytes) -> bytes | None:
        if command == b"newer":
            raise EntryUnknown(self.applied()[0] + 1, "an unknown command")
        if command == b"no result":
            return None
        self.numbers.append(int(command))
        return command


class Batches(Numbers):
    """A state machine that doesn't say which entry of a batch failed."""

    def apply(self, entries: Sequence[tuple[int, int, bytes | None]], **_: bool) -> list[bytes]:
        return [command and self.execute(command) for _index, _term, command in entries]


async def failure_after(cluster: LocalCluster[Numbers], commands: list[bytes]) -> MachineFailed:
    """Propose one batch that starts at index 2, and return the error that stops the node."""
    await cluster["a"].barrier()
    with suppress(RaftError):
        await cluster["a"].propose(commands)
    return await cluster["a"].failure()


@pytest.mark.parametrize("bad", [b"oops", b"no result"])
async def test_the_error_names_the_failed_entry_before_and_after_a_restart(bad: bytes) -> None:
    async with LocalCluster(["a"], Numbers) as cluster:
        first = await failure_after(cluster, [b"1", bad, b"3"])
        await cluster.stop("a")
        await cluster.start("a")
        for failure in (first, await cluster["a"].failure()):
            assert (failure.index, failure.last_index) == (3, 3)
            assert "failed at index 3:" in str(failure)


async def test_the_error_names_a_range_if_the_failed_entry_is_unknown() -> None:
    async with LocalCluster(["a"], Batches) as cluster:
        failure = await failure_after(cluster, [b"1", b"oops", b"3"])
    assert "failed at an index from 2 to 4:" in str(failure)


async def test_a_failed_snapshot_blames_no_entry() -> None:
    config = RaftConfig(snapshot_threshold_entries=5, trailing_entries=0)
    async with LocalCluster(["a"], Numbers, config=config) as cluster:
        failure = await failure_after(cluster, [b"1"] * 10)
    assert str(failure).startswith("the state machine failed to save its state:")
    assert "Numbers must implement dump()" in str(failure)


@pytest.mark.parametrize("machine", [Numbers, Batches])
async def test_the_traceback_is_logged_once(
    machine: type[Numbers], caplog: pytest.LogCaptureFixture
) -> None:
    async with LocalCluster(["a"], machine) as cluster:
        await failure_after(cluster, [b"oops"])
    assert caplog.text.count("self.numbers.append(int(command))") == 1


def test_an_unknown_command_keeps_the_results_that_precede_it() -> None:
    with pytest.raises(EntryUnknown) as caught:
        Numbers().apply([(1, 1, b"7"), (2, 1, b"newer")])
    assert (caught.value.index, caught.value.results) == (2, [b"7"])


async def test_callers_get_the_cause_but_the_message_omits_its_data() -> None:
    async with LocalCluster(["a"], Numbers, config=FAST_CONFIG) as cluster:
        for expected in (LeadershipLost, NodeStopped):
            with pytest.raises(expected, match="its state machine failed") as caught:
                await cluster["a"].propose([b"secret"], timeout_seconds=60)
            assert caught.value.__cause__ is await cluster["a"].failure()
            assert "secret" not in str(caught.value)


async def test_an_unknown_entry_is_logged_and_explained(caplog: pytest.LogCaptureFixture) -> None:
    async with LocalCluster(["a"], Numbers, config=FAST_CONFIG) as cluster:
        cluster["a"].driver.requests.propose([b"newer"], lambda _: None, 60)
        await until(lambda: "entry 2 is an unknown command" in caplog.text, "the error is logged")
        with pytest.raises(NodeStopped, match="needs an upgrade: entry 2 is an unknown command"):
            await cluster["a"].barrier()


@pytest.mark.parametrize("broken", ["state machine", "disk"])
async def test_every_call_on_a_failed_node_returns(broken: str) -> None:
    async with Servers("a", keeps=True) as servers, asyncio.timeout(TIMEOUT_SECONDS):
        server = servers[await servers.wait_for_leader()]
        await server.propose([b"good"])
        servers.machines["a"].poison = b"bad"
        servers.logs["a"].failing = broken == "disk"
        await outcome(server.propose([b"bad"]))
        await server.failure()

        for call in (
            server.snapshot,
            lambda: server.erase(server.status().applied_index),
            lambda: server.propose([b"more"]),
            server.barrier,
            lambda: server.read(list),
            lambda: server.change(AddLearner(Member("b", "b", "b"))),
            lambda: server.transfer("b"),
        ):
            with pytest.raises(NodeStopped):
                await call()
        assert await server.hand_over(TIMEOUT_SECONDS)
        assert not await server.retire(TIMEOUT_SECONDS)


async def test_a_snapshot_that_is_waiting_for_a_failing_command_raises() -> None:
    async with Servers("a") as servers, asyncio.timeout(TIMEOUT_SECONDS):
        server = servers[await servers.wait_for_leader()]
        await server.propose([b"good"])
        machine = servers.machines["a"]
        machine.poison = b"bad"
        machine.apply_gate.shut()
        proposal = asyncio.create_task(outcome(server.propose([b"bad"])))
        await until(lambda: machine.apply_gate.waiting, "the command is being applied")
        snapshot = asyncio.create_task(outcome(server.snapshot()))
        await servers.ticks("a", 1)
        machine.apply_gate.open()
        await proposal
        assert isinstance(await snapshot, NodeStopped)
        assert isinstance(await server.failure(), MachineFailed)
        assert servers.snapshots["a"].latest() is None
