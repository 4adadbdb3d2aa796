"""Per-writer history usage stays accurate through writes, an upgrade, restores, and trims."""

from collections.abc import Callable
from random import Random

import pytest

from service.domain import codec, commands
from service.domain.commands import Command, KvPut, RaiseLevel, Txn, TxnOperation
from service.domain.entries import Session
from service.domain.history import Purge, Rollback, SetRetention, TrimHistory
from service.domain.levels import FEATURE_LEVEL
from service.domain.origin import Origin
from service.features.history import retention
from tests.support.history_shares import check_shares
from tests.support.state_node import Node

SESSION = Session("11111111-aaaa-4aaa-8aaa-111111111111", "", "n", 0, "delete", "", 0, None, None)
STAMP_STEP_MS = retention.DAY_MS // 8
GAPS = """SELECT key FROM revisions JOIN heads USING (key) GROUP BY key
    HAVING count(*) != heads.number - min(revisions.number) + 1"""


def random_command(rng: Random) -> Command:
    """Return a random token's write, an anonymous write, or an internal command."""
    origin = Origin(rng.choice(["", "a", "b", "b", "c"]), reason="r" * rng.choice([0, 5, 200]))
    key, *others = [b"k/%d" % (rng.random() ** 3 * 40) for _ in range(rng.randint(2, 12))]
    value = rng.randbytes(rng.choice([0, 1, 9, 2_000 if origin.actor == "c" else 90]))
    put = KvPut(key, value, origin=origin)
    verbs = ["set"] * 9 + ["delete"]
    txn = Txn([TxnOperation(rng.choice(verbs), other, value) for other in others], origin)
    once = commands.Idempotent(
        str(rng.randrange(300)), b"", rng.choice([put, txn]), b"", None, 500, 9000
    )
    usual: list[Command] = [put, txn, once, commands.IfAclUnchanged(rng.choice([0, 0, 1]), put)]
    usual += [commands.KvExpiring(put, 1_000), TrimHistory(2**60)]
    rare: list[Command] = [
        commands.KvDeleteTree(b"k/1", origin),
        commands.ExpireKeys(2**60),
        commands.SessionCreate(SESSION),
        commands.KvLock(TxnOperation("lock", key, value, session=SESSION.id), origin),
        commands.SessionDestroy(SESSION.id),
        Rollback(key, tree=False, to=rng.randrange(900), origin=origin),
        Purge(key, tree=False, origin=origin),
    ]
    return rng.choice(usual * 3 + rare)


def apply(node: Node, log: list[Command], batch_entries: int) -> None:
    """Apply commands. The node with small batches acts as the leader, which needs the results."""
    entries = [
        (index, 1, codec.stamp(codec.encode(command), index * STAMP_STEP_MS))
        for index, command in enumerate(log, node.machine.applied_index + 1)
    ]
    node.machine.on_failed = lambda failed: pytest.fail(failed.reason)
    for start in range(0, len(entries), batch_entries):
        node.machine.apply(entries[start : start + batch_entries], awaited=batch_entries < 10)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
@pytest.mark.parametrize("initial_level", [6])
def test_shares_equal_a_recount_after_an_upgrade_under_load(
    make_node: Callable[[str], Node], monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """Writes and purges continue while the backlog is counted, and batch sizes don't matter."""
    monkeypatch.setattr(retention, "COUNTED_ROWS_MAX", 20)
    rng = Random(seed)
    leader = make_node("leader")
    follower = make_node("follower")
    follower.machine._connection.execute("PRAGMA reverse_unordered_selects = 1")
    beginnings: list[list[Command]] = [
        [SetRetention(bytes_max=10_000 << seed % 5)],
        [RaiseLevel(FEATURE_LEVEL)],
        [],
        [commands.RestoreBegin("r"), commands.RestoreCommit("r", 0, 1, 1, last_index=5_000)],
    ]
    for beginning in beginnings:
        log = [*beginning, *(random_command(rng) for _ in range(300)), *[TrimHistory(0)] * 50]
        apply(leader, log, 1 + seed % 3)
        apply(follower, log, 100)
        assert leader.machine.digest() == follower.machine.digest()
        state = leader.machine._connection
        assert not retention.is_due(0, state)
        assert not state.execute(GAPS).fetchall()
        assert check_shares(state) >= 3
