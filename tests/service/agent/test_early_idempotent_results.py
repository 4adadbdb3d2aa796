"""The leader acknowledges a write with an idempotency key early only if its result is certain."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from random import Random

import pytest

from raft import Entry, EntryKind
from service.agent.early_results import EarlyResults
from service.domain import codec, commands
from service.domain.commands import Command, Idempotent, IfAclUnchanged, KvPut, RaiseLevel
from service.domain.levels import FEATURE_LEVEL
from service.domain.origin import Origin
from service.domain.rollouts import RolloutPolicy, SetProtection
from service.errors import StateUnreadable
from service.ipc.shared_memory import SharedMemoryWriter
from tests.support.state_node import Node


@pytest.fixture
def node(make_node: Callable[[str], Node]) -> Node:
    return make_node("leader")


@pytest.fixture
def predict(node: Node) -> Iterator[EarlyResults]:
    """Return the node's result predictor."""
    store = node.machine
    with closing(SharedMemoryWriter()) as page:
        seen = (lambda: store.acl_seen, lambda: store.offset_seen, lambda: store.checks)
        yield EarlyResults(page, *seen, node.reader)


def entries_of(log: Sequence[Command], first: int) -> list[Entry]:
    """Encode commands as consecutive log entries."""
    return [
        Entry(index, 1, EntryKind.COMMAND, codec.stamp(codec.encode(command), 1))
        for index, command in enumerate(log, first)
    ]


def random_command(rng: Random) -> Command:
    """Generate a command, usually a write with a new, pending, stored, or evicted idempotency
    key.
    """
    if rng.random() < 0.02:
        schema = commands.SetSchema(b"a/", rng.choice([None, b"{}"]))
        protection = SetProtection(b"b/", rng.choice([None, RolloutPolicy(["1"], 1000, 1000)]))
        return rng.choice([schema, protection])
    origin = Origin(rng.choice(["", "x", "y"]))
    key = rng.choice([b"a/1", b"b/1", b"c", b"d"])
    put = KvPut(key, rng.choice([b"", b"v"]), cas=rng.choice([None] * 5 + [0]), origin=origin)
    others: list[commands.KeyCommand] = [
        commands.KvDelete(key, origin=origin),
        commands.KvDeleteTree(key, origin),
        commands.KvExpiring(put, 1_000),
        commands.Txn([commands.TxnOperation("set", key)], origin),
    ]
    once = Idempotent(
        str(rng.randrange(rng.choice([20, 400]))) + rng.choice([""] * 80 + ["\nx"]),
        digest=rng.choice([b"1", b"2"]),
        command=rng.choice([put, rng.choice(others)]),
        memo=rng.choice([b"", b"memo"]),
        since=rng.choice([None] * 9 + [1]),
        entries_max=rng.choice([100] * 80 + [1, 2**63 - 1]),
        bytes_max=rng.choice([3_000] * 80 + [0, 2**63 - 1]),
    )
    wrapped: list[Command] = [
        IfAclUnchanged(1, once),
        IfAclUnchanged(0, commands.IfSchemaUnchanged(0, once)),
    ]
    return rng.choice([once, IfAclUnchanged(0, once), rng.choice(wrapped)])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
@pytest.mark.parametrize("initial_level", [6])
def test_each_early_result_equals_the_applied_one(
    node: Node, predict: EarlyResults, seed: int
) -> None:
    """Covers a lagging state, a feature level upgrade, and entries committed by other leaders."""
    rng = Random(seed)
    log: list[Command] = []
    for level in range(6, FEATURE_LEVEL + 1):
        log += [RaiseLevel(level), *(random_command(rng) for _ in range(1_000))]
    entries = entries_of(log, 1)
    predicted: list[bytes | None] = []
    applied: list[bytes] = []
    while len(applied) < len(entries):
        committed = entries[len(predicted) :][: rng.randint(1, 12)]
        predicted += [None] * len(committed) if rng.random() < 0.1 else predict(committed)
        batch = entries[len(applied) : len(predicted)][: rng.choice([0, 5, 50])]
        applied += node.machine.apply([(entry.index, 1, entry.data) for entry in batch])
    for command, early, result in zip(log, predicted, applied, strict=True):
        assert early in {None, result}, command
    assert sum(early is not None for early in predicted) > 50


def test_only_the_first_use_of_a_key_is_predicted_and_only_with_a_readable_state(
    node: Node, predict: EarlyResults, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A retry is never acknowledged early, even if the first attempt has been applied."""

    def once(key: str) -> Idempotent:
        return Idempotent(key, b"", KvPut(b"k", b"v"), b"", None, 100, 10_000)

    def fail(_read: object) -> None:
        raise StateUnreadable("the state is being repaired")

    applied = entries_of([once("stored")], 1)
    node.machine.apply([(entry.index, 1, entry.data) for entry in applied])
    found = predict(entries_of([once("stored"), once("new"), once("new")], 2))
    found += predict(entries_of([once("new"), once("other")], 5))
    monkeypatch.setattr(node.reader, "tables", fail)
    found += predict(entries_of([once("third")], 7))
    assert [bool(result) for result in found] == [False, True, False, False, True, False]
