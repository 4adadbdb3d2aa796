"""Tests for the in-memory state machine and for the state machine contract suite itself."""

from collections.abc import Callable

import pytest

from raft import AddLearner, RaftConfig
from raft.examples.counter import Counter
from raft.storage.machine import MemoryMachine
from raft.testing.contracts.machine import StateMachineContract, restore
from raft.testing.local import LocalCluster
from raft.testing.servers import FAST_CONFIG, until


class TestCounter(StateMachineContract):
    """Contract tests for the example counter, which also cover its base class."""

    commands = (b"1", b"-20", b"300")

    def make(self) -> Counter:
        return Counter()


class Forgetful(Counter):
    """A broken state machine whose snapshots omit its state."""

    def execute(self, command: bytes) -> bytes:
        self.total += int(command)
        return b"%d" % self.total

    def dump(self) -> bytes:
        return b"0"


class Random(Counter):
    """A broken state machine with nondeterministic results."""

    made = 0

    def __init__(self) -> None:
        super().__init__()
        Random.made += 1
        self.total = Random.made


class AppliesInternalEntries(Counter):
    """A broken state machine that treats Raft's internal entries as commands."""

    def apply(self, entries: object, *, awaited: bool = True) -> list[bytes]:
        self.total += 1
        return super().apply(entries, awaited=awaited)  # type: ignore[arg-type]  # passed on as it is


class Additive(Counter):
    """A broken state machine that adds a snapshot to its state instead of replacing it."""

    def load(self, state: bytes) -> None:
        self.total += int(state)


class Merging(MemoryMachine):
    """A broken state machine that keeps items that aren't in the snapshot."""

    def __init__(self) -> None:
        self.items: set[bytes] = set()

    def execute(self, command: bytes) -> bytes:
        self.items.add(command)
        return b""

    def dump(self) -> bytes:
        return b" ".join(sorted(self.items))

    def load(self, state: bytes) -> None:
        self.items.update(state.split())


CONTRACTS = [
    getattr(TestCounter, name) for name in vars(StateMachineContract) if name.startswith("test_")
]


@pytest.mark.parametrize("machine", [Forgetful, Random, AppliesInternalEntries, Additive, Merging])
def test_the_contract_tests_fail_for_each_broken_state_machine(
    machine: Callable[[], Counter],
) -> None:

    class Suite(TestCounter):
        def make(self) -> Counter:
            return machine()

    failed = []
    for test in CONTRACTS:
        try:
            test(Suite())
        except AssertionError:
            failed.append(test.__name__)
    assert failed


@pytest.mark.gate
async def test_a_state_machine_is_rebuilt_from_snapshot_and_log() -> None:
    config = RaftConfig(
        **{
            name: getattr(FAST_CONFIG, name)
            for name in ("tick_ms", "heartbeat_ms", "election_timeout_ms")
        },
        snapshot_threshold_entries=20,
        trailing_entries=5,
    )
    async with LocalCluster(["a", "b", "c"], Counter, config=config) as cluster:
        for _ in range(60):
            await cluster["a"].propose([b"2"])
        leader = next(name for name in "abc" if cluster[name].leads)
        other = next(name for name in "abc" if name != leader)
        await until(
            lambda: cluster[other].status().boundary_index > 0, f"{other} has compacted its log"
        )
        await cluster.stop(other)
        await cluster[leader].propose([b"3"])
        await cluster.start(other)
        await cluster[other].barrier()
        assert cluster.machines[other].total == 123
        await cluster.start("d")
        await cluster[leader].change(AddLearner(cluster.member("d")))
        await until(lambda: cluster.machines["d"].total == 123, "d has got the sum")


def test_dump_must_return_bytes() -> None:
    class Text(Counter):
        def dump(self) -> str:
            return str(self.total)

    with pytest.raises(TypeError, match=r"Text.dump\(\) must return bytes, not str"):
        Text().capture()


def test_load_may_only_return_the_state_if_it_also_assigns_it() -> None:
    class Returns(Counter):
        def load(self, state: bytes) -> int:
            return int(state)

    class AssignsAndReturns(Counter):
        def load(self, state: bytes) -> int:
            self.total = int(state)
            return self.total

    restore(AssignsAndReturns(), 1, 1, b"5")
    with pytest.raises(TypeError, match="must assign the state"):
        restore(Returns(), 1, 1, b"5")


def test_a_local_cluster_rejects_a_state_machine_instance() -> None:
    with pytest.raises(TypeError, match="pass Counter without parentheses"):
        LocalCluster(["a"], Counter())
