"""Which entries a node delays in order to apply them in one batch.

The batching delay never elapses in these tests.
"""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from raft import Entry, EntryKind
from raft.runtime.backlog import ENTRIES_MAX, Backlog
from service.agent import apply_batching as module
from service.agent.apply_batching import RANGES_MAX, STREAM_KEYS, ApplyBatching
from service.domain import codec, commands
from service.domain.commands import Command, IfAclUnchanged, KvPut
from service.ipc.protocol import Interest, Subscribe
from service.store.changes import BYTES_MAX, ChangeLog
from tests.support.agent.fake_workers import Node

NEVER = 1e9
USUAL = 0.02


def entry(command: Command) -> Entry:
    return Entry(1, 1, EntryKind.COMMAND, codec.stamp(codec.encode(command), 1))


SET = commands.TxnOperation("set", b"t")
PUT = entry(KvPut(b"a/b", b"v"))


@pytest.fixture
def streaming(monkeypatch: pytest.MonkeyPatch) -> ApplyBatching:
    """Return the batching policy of a node that's receiving a steady stream of puts."""
    monkeypatch.setattr(module, "GATHER_SECONDS", NEVER)
    batching = ApplyBatching(lambda: 0.0)
    batching.delay([PUT] * STREAM_KEYS, USUAL)
    return batching


def test_only_a_steady_stream_of_writes_is_batched() -> None:
    times: Iterator[float] = iter([5.0, 5.01, 6.0])
    batching = ApplyBatching(lambda: next(times))
    delays = [batching.delay([PUT] * count, USUAL) for count in (STREAM_KEYS, 1, 1)]
    assert delays == [USUAL, module.GATHER_SECONDS, USUAL]


def test_a_few_large_transactions_are_a_stream() -> None:
    """The write rate counts keys, not entries."""
    sets = entry(commands.Txn([commands.TxnOperation("set", b"%d" % key) for key in range(64)]))
    batching = ApplyBatching(lambda: 0.0)
    assert [batching.delay([sets] * 2, USUAL) for _ in range(2)] == [USUAL, module.GATHER_SECONDS]


@pytest.mark.parametrize(
    "other",
    [
        entry(commands.AclChange(1, deletes=["token"])),
        entry(commands.SwitchAcl(enabled=True)),
        entry(commands.SessionExpire("id", 1)),
        entry(commands.CheckState()),
        entry(commands.KvDelete(b"k")),
        entry(KvPut(b"k", b"v", cas=0)),
        entry(IfAclUnchanged(1, commands.Txn([SET, commands.TxnOperation("delete", b"k")]))),
        PUT._replace(kind=EntryKind.CONFIGURATION),
        PUT._replace(data=PUT.data[:-3]),
    ],
)
def test_only_plain_puts_are_batched(streaming: ApplyBatching, other: Entry) -> None:
    """Other entries get the normal delay, or none if a blocking query is waiting."""
    assert streaming.delay([PUT, entry(IfAclUnchanged(1, KvPut(b"k", b"v")))], USUAL) == NEVER
    checked = commands.IfSchemaUnchanged(1, KvPut(b"k", b"v"))
    assert streaming.delay([entry(checked), entry(IfAclUnchanged(1, checked))], USUAL) == NEVER
    assert streaming.delay([PUT, other, PUT], USUAL) == USUAL
    streaming.record("worker", Subscribe(1, on=True))
    assert streaming.delay([other], USUAL) == 0
    assert streaming.delay([PUT], USUAL) == NEVER
    streaming.record("worker", Subscribe(2, on=False))
    assert streaming.delay([other], USUAL) == USUAL


@pytest.mark.parametrize(
    ("first", "end", "delay"),
    [
        (b"a/b", b"a/b\0", 0),
        (b"a/", b"a0", 0),
        (b"", None, 0),
        (b"a/", b"a/\0", NEVER),
        (b"a/", b"a/b", NEVER),
        (b"b", b"c", NEVER),
        (b"zz", None, NEVER),
    ],
)
def test_writes_of_watched_keys_are_applied_without_delay(
    streaming: ApplyBatching, first: bytes, end: bytes | None, delay: float
) -> None:
    for worker in "xy":
        streaming.record(worker, Interest(first, end, on=True))
    streaming.record("x", Interest(first, end, on=False))
    assert streaming.delay([entry(KvPut(b"z", b"")), PUT], USUAL) == delay
    streaming.forget("y")
    assert streaming.delay([PUT], USUAL) == NEVER


def test_transaction_of_puts_is_batched_unless_a_key_is_watched(streaming: ApplyBatching) -> None:
    puts = entry(IfAclUnchanged(1, commands.Txn([commands.TxnOperation("set", b"s"), SET])))
    assert streaming.delay([puts], USUAL) == NEVER
    streaming.record("worker", Interest(SET.key, SET.key + b"\0", on=True))
    assert streaming.delay([puts], USUAL) == 0


def test_batching_stops_if_many_prefixes_are_watched(streaming: ApplyBatching) -> None:
    """Batching must never delay a blocking query."""
    for number in range(RANGES_MAX + 1):
        streaming.record("worker", Interest(b"%d" % number, b"%d~" % number, on=True))
    assert streaming.delay([PUT], USUAL) == 0


def gather(node: Node, batching: ApplyBatching, applied: list[Entry]) -> Backlog:
    """Give a handler a backlog of one batched put."""
    backlog = Backlog(asyncio.get_running_loop(), lambda found, **_: applied.extend(found))
    node.requests.batching = batching
    batching.attach(backlog)
    backlog.add((PUT,), awaited=False, leads=True)
    assert applied == []
    return backlog


@pytest.mark.parametrize("message", [Subscribe(1, on=True), Interest(b"a/b", b"a/c", on=True)])
async def test_batched_entries_are_applied_as_soon_as_a_blocking_query_arrives(
    streaming: ApplyBatching, message: Any
) -> None:
    """A ``?stale`` blocking query has no barrier that would apply them."""
    with Node() as node:
        applied: list[Entry] = []
        gather(node, streaming, applied)
        node.ask(message)
        assert applied == [PUT]


def test_large_batch_reports_its_changed_keys_up_to_a_byte_limit() -> None:
    """Listing the keys avoids reevaluating every blocking query, but they must fit in a frame."""
    changes = ChangeLog()
    changes.add([b"%d" % number for number in range(2 * ENTRIES_MAX)], [])
    assert not changes.pop(1).everything
    changes.add([bytes(BYTES_MAX), b"k"], [])
    assert changes.pop(2).everything
