"""Lock delay expiry, using the real state machine and a manual clock."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, cast

import pytest

from raft.errors import NotLeader
from service.agent.tasks.lock_delays import LockDelays
from service.domain.codec import decode, encode, stamp
from service.domain.commands import (
    EndLockDelay,
    Idempotent,
    IfAclUnchanged,
    KvConditional,
    KvLock,
    KvPut,
    SessionCreate,
    SessionDestroy,
    Txn,
    TxnOperation,
)
from service.domain.conditions import Condition
from service.domain.entries import Session
from service.domain.results import decode as decode_result
from service.store.reader import Reader
from tests.support.state_node import open_machine

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from raft.runtime.server import RaftServer
    from service.domain.commands import Command

LOSER = "11111111-aaaa-4aaa-8aaa-111111111111"
TAKER = "22222222-bbbb-4bbb-8bbb-222222222222"
BATCH_SIZE = 64
MILLISECOND = 10**6
DELAY = 15_000 * MILLISECOND


def session(id_: str, lock_delay_ns: int) -> Session:
    return Session(id_, "", "n1", lock_delay_ns, "release", "", 0, ["serfHealth"], None)


def lock(key: bytes, id_: str = TAKER) -> KvLock:
    """Build a command that acquires a lock."""
    return KvLock(TxnOperation("lock", key, b"v", session=id_))


class Leader:
    """A fake leader with a real state, lock delay tracking, and a manual clock."""

    def __init__(self, directory: Path) -> None:
        self.machine = open_machine(directory)
        self.now_ns = 10**12
        self.reader = Reader(directory)
        self.delays = LockDelays(self.machine, self.reader, lambda: self.now_ns)

    def apply(self, *log: Command) -> list[bytes]:
        """Apply commands and publish what they changed, as the agent does."""
        index = self.machine.applied_index
        stamped = [stamp(encode(command), 1) for command in log]
        entries = [(index + number, 1, data) for number, data in enumerate(stamped, 1)]
        results = list(self.machine.apply(entries))
        self.delays.publish(self.machine.take_changes())
        return results

    def lose(self, *keys: bytes, delay_ns: int = DELAY) -> None:
        """Lock some keys, then destroy the session that holds them."""
        self.apply(
            SessionCreate(session(LOSER, delay_ns)),
            *(lock(key, LOSER) for key in keys),
            SessionDestroy(LOSER),
        )

    def expiries_for(self, *commands: Command) -> list[Command]:
        """Return the expiry commands that the leader inserts before these commands."""
        ends = self.delays.expiries_for([encode(command) for command in commands])
        return [decode(stamp(data, 1))[1] for data in ends]


@pytest.fixture
def leader(tmp_path: Path) -> Iterator[Leader]:
    """Return a leader with one session."""
    made = Leader(tmp_path)
    made.apply(SessionCreate(session(TAKER, 0)))
    yield made
    made.reader.close()
    made.machine.close()


@pytest.mark.parametrize("delay_ns", [MILLISECOND, 500 * MILLISECOND, DELAY])
def test_key_cannot_be_locked_until_its_delay_ends(leader: Leader, delay_ns: int) -> None:
    """The deadline is exact to the nanosecond and doesn't depend on a timer tick."""
    leader.lose(b"k", delay_ns=delay_ns)
    leader.now_ns += delay_ns - 1
    assert leader.expiries_for(lock(b"k")) == []
    assert not decode_result(leader.apply(lock(b"k"))[0]).ok
    leader.now_ns += 1
    ends = leader.expiries_for(lock(b"k"))
    assert len(ends) == 1
    assert decode_result(leader.apply(*ends, lock(b"k"))[1]).ok


def test_every_command_that_locks_a_key_clears_its_expired_lock_delay(leader: Leader) -> None:
    leader.lose(b"a", b"b", b"c")
    leader.now_ns += DELAY
    transaction = Txn(
        [
            TxnOperation("set", b"a"),
            TxnOperation("lock", b"b", session=TAKER),
            TxnOperation("lock", b"c", session=TAKER),
        ]
    )
    conditional = KvConditional(lock(b"a"), Condition())
    once = Idempotent("key", b"", conditional, b"", None, 10, 1000)
    since = leader.machine.applied_index
    assert leader.expiries_for(transaction) == [
        EndLockDelay(b"b", since),
        EndLockDelay(b"c", since),
    ]
    for command in (conditional, once, IfAclUnchanged(0, once), IfAclUnchanged(0, lock(b"a"))):
        assert leader.expiries_for(command, command) == [EndLockDelay(b"a", since)]


def test_lock_delay_is_not_cleared_by_commands_that_do_not_lock_its_key(leader: Leader) -> None:
    leader.lose(b"k")
    leader.now_ns += DELAY
    unlock = KvLock(TxnOperation("unlock", b"k", session=TAKER))
    others = (KvPut(b"k", b"v"), unlock, Txn([TxnOperation("set", b"k")]), lock(b"other"))
    assert leader.expiries_for(*others) == []
    assert leader.delays.expiries_for([b"", b"\xff\xff"]) == []


def test_second_lock_loss_starts_a_new_delay(leader: Leader) -> None:
    """A late expiry command for the first delay must not end the second one."""
    leader.lose(b"k")
    leader.now_ns += DELAY
    first = leader.expiries_for(lock(b"k"))
    leader.apply(*first)
    leader.lose(b"k")
    assert leader.expiries_for(lock(b"k")) == []
    leader.apply(*first)
    assert not decode_result(leader.apply(lock(b"k"))[0]).ok


def test_a_stored_delay_is_running_until_its_own_timer_ends(leader: Leader) -> None:
    """The event loop can read a delay before the apply thread has published its timer."""
    leader.lose(b"old")
    leader.now_ns += DELAY
    leader.apply(SessionCreate(session(LOSER, DELAY)), lock(b"k", LOSER))
    destroy = stamp(encode(SessionDestroy(LOSER)), 1)
    leader.machine.apply([(leader.machine.applied_index + 1, 1, destroy)])
    assert leader.expiries_for(lock(b"k")) == []


def test_restarted_node_waits_the_whole_delay_again(leader: Leader) -> None:
    """The node doesn't know when the lock was lost, so it restarts the delay."""
    leader.lose(b"k")
    leader.now_ns += DELAY - 1
    leader.delays = LockDelays(leader.machine, leader.reader, lambda: leader.now_ns)
    leader.now_ns += DELAY - 1
    assert leader.expiries_for(lock(b"k")) == []
    leader.now_ns += 1
    assert len(leader.expiries_for(lock(b"k"))) == 1


def test_installing_a_snapshot_replaces_the_running_lock_delays(
    leader: Leader, tmp_path: Path
) -> None:
    (tmp_path / "other").mkdir()
    giver = Leader(tmp_path / "other")
    giver.apply(SessionCreate(session(TAKER, 0)), KvPut(b"k", b"v"))
    giver.lose(b"new")
    leader.lose(b"old")
    capture = giver.machine.capture()
    pieces: list[bytes] = []
    capture.write(pieces.append)
    capture.close()
    pieces.append(b"")
    leader.now_ns += DELAY
    leader.machine.restore(giver.machine.applied_index, 1, lambda _: pieces.pop(0))
    leader.delays.publish(leader.machine.take_changes())
    assert leader.expiries_for(lock(b"new"), lock(b"old")) == []
    leader.now_ns += DELAY
    since = giver.machine.applied_index
    assert leader.expiries_for(lock(b"new"), lock(b"old")) == [EndLockDelay(b"new", since)]
    giver.machine.close()


class Server:
    """A fake Raft server that can lose leadership and reject proposals."""

    def __init__(self, leader: Leader) -> None:
        self.leader = leader
        self.leads = False
        self.refusing = False
        self.batches: list[int] = []

    async def propose(self, batch: Sequence[bytes]) -> None:
        self.batches.append(len(batch))
        if self.refusing:
            raise NotLeader
        self.leader.apply(*(decode(stamp(data, 1))[1] for data in batch))


async def test_leader_clears_elapsed_delays_in_batches(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = Server(leader)
    leader.lose(*(b"%d" % number for number in range(BATCH_SIZE + 1)))
    rounds = asyncio.Queue[None]()
    resting = asyncio.Queue[None]()

    async def rest(_seconds: float) -> None:
        resting.put_nowait(None)
        await rounds.get()

    async def one_round() -> None:
        rounds.put_nowait(None)
        await resting.get()

    monkeypatch.setattr(asyncio, "sleep", rest)
    task = asyncio.create_task(leader.delays.run(cast("RaftServer", server)))
    await resting.get()
    assert not leader.delays._applied, "a follower must empty its queue, too"
    server.leads = True
    await one_round()
    assert server.batches == []
    leader.now_ns += DELAY
    server.leads = False
    await one_round()
    assert server.batches == []
    server.leads = server.refusing = True
    await one_round()
    assert server.batches == [BATCH_SIZE]
    server.refusing = False
    await one_round()
    await one_round()
    assert server.batches[1:] == [BATCH_SIZE, 1]
    assert leader.machine.timers() == []
    assert not leader.delays._ends_ns
    task.cancel()


def test_lock_delay_is_capped_at_one_minute(leader: Leader) -> None:
    """Otherwise, a session could block a lock for a year."""
    leader.lose(b"k", delay_ns=365 * 86_400_000 * MILLISECOND)
    leader.now_ns += 60_000 * MILLISECOND - 1
    assert leader.expiries_for(lock(b"k")) == []
    leader.now_ns += 1
    assert len(leader.expiries_for(lock(b"k"))) == 1
