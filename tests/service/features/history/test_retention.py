"""What the limits of the history remove, and when the leader asks for that."""

import asyncio
import time
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from service.domain import codec
from service.domain.commands import Command, KvDelete, KvPut, RaiseLevel
from service.domain.history import SetRetention, TrimHistory
from service.domain.origin import Origin
from service.features.history import retention, rows, tasks
from service.features.history.retention import DAY_MS
from tests.support.state_node import Node

NOW_MS = time.time_ns() // 1_000_000


def apply(node: Node, *commands: Command, days_ago: int = 0) -> tuple[bytes, ...]:
    """Apply commands with a time stamp."""
    entries = [
        (index, 1, codec.stamp(codec.encode(one), NOW_MS - days_ago * DAY_MS))
        for index, one in enumerate(commands, node.machine.applied_index + 1)
    ]
    return tuple(node.machine.apply(entries))


def query(node: Node, text: str) -> list[Any]:
    """Run SQL on a node's state."""
    return node.reader.tables(lambda connection: connection.execute(text).fetchall())[0]


def lead(node: Node, *, clock_agrees: bool = True) -> None:
    """Run the leader's task until it pauses."""

    async def propose(command: Command) -> tuple[bytes, ...]:
        return apply(node, command)

    context: Any = SimpleNamespace(
        read=lambda read: node.reader.tables(read)[0],
        propose=propose,
        clock_agrees=lambda: clock_agrees,
    )
    while asyncio.run(tasks.trim(context)) is not None:
        pass


@pytest.fixture
def node(make_node: Callable[[str], Node]) -> Node:
    """A node whose history has begun."""
    made = make_node("node")
    apply(made, RaiseLevel(rows.LEVEL))
    return made


def test_a_busy_key_costs_a_quiet_one_nothing(node: Node) -> None:
    """Only as much is removed as necessary, and the busy key keeps its newest revisions."""
    apply(node, SetRetention(bytes_max=100_000), *(KvPut(b"quiet", b"%d" % n) for n in range(10)))
    for _ in range(5):
        apply(node, *(KvPut(b"busy", b"%0100d" % number) for number in range(500)))
        lead(node)
    assert query(node, "SELECT count(*) FROM revisions WHERE key = CAST('quiet' AS BLOB)") == [
        (10,)
    ]
    assert 99_000 < query(node, "SELECT bytes FROM history")[0][0] <= 100_000


def test_the_author_of_a_current_value_outlives_the_limit(node: Node) -> None:
    """The days count from the replacement. Of a deleted key, nothing remains."""
    origin = Origin("accessor")
    apply(node, KvPut(b"k", b"1"), KvPut(b"gone", b"1", origin=origin), days_ago=300)
    apply(node, KvPut(b"k", b"2"), KvDelete(b"gone", origin=origin), days_ago=200)
    apply(node, KvPut(b"k", b"3"), days_ago=89)
    lead(node)
    assert query(node, "SELECT key, old FROM revisions") == [(b"k", None), (b"k", b"2")]
    assert query(node, "SELECT key FROM heads UNION ALL SELECT id FROM actors") == [(b"k",)]


def test_a_wrong_clock_removes_nothing(node: Node) -> None:
    """Neither the leader that proposes the command nor the one that appends it decides alone."""
    apply(node, KvPut(b"k", b"1"), KvPut(b"k", b"2"), days_ago=100)
    lead(node, clock_agrees=False)
    apply(node, TrimHistory(NOW_MS), days_ago=100)
    apply(node, TrimHistory(NOW_MS - 100 * DAY_MS))
    assert query(node, "SELECT old FROM revisions") == [(None,), (b"1",)]


def test_one_entry_removes_a_bounded_part(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Other writes get their turn between two steps."""
    monkeypatch.setattr(retention, "ROWS_MAX", 100)
    apply(node, *(KvPut(b"k", b"%d" % number) for number in range(500)), SetRetention(bytes_max=0))
    apply(node, TrimHistory(0))
    assert query(node, "SELECT count(*) FROM revisions") == [(400,)]
