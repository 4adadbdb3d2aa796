"""Watermarks invalidate the cached responses that an entry affects, but not unrelated prefixes."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import get_args
from unittest import mock

import pytest
from msgspec.structs import replace

from raft import Entry, EntryKind
from service.agent.early_results import EarlyResults
from service.agent.machine import watermarks_to_advance
from service.domain import codec, commands, rollouts
from service.domain.acl import login
from service.domain.commands import Command, KvDelete, KvDeleteTree, KvPut, Txn, TxnOperation
from service.domain.history import TrimHistory
from service.domain.levels import FEATURE_LEVEL
from service.features.ttl import rows as ttl_rows
from service.ipc import shared_memory, watermarks
from service.ipc.shared_memory import SharedMemoryReader, SharedMemoryWriter, slot_for_key
from service.store.reader import Reader
from service.store.rows import acl as acl_rows
from tests.support.state_node import discard_machine, open_machine
from tests.tools.record_log.generator import BATCH_MS, KEYS, STAMP_MS, CommandGenerator

NAMES = [*KEYS, b"a/b/", b"a/b/b", b"r", b"r/", b"r/b", b"s/c", b"restored/1"]


class Node:
    """A state with its shared memory."""

    def __init__(self, directory: Path) -> None:
        self.machine = open_machine(directory)
        self.reader = Reader(directory)
        self.reader.key_read.add(ttl_rows.TABLE, "at_ms", ttl_rows.LEVEL)
        self.page = SharedMemoryWriter()
        self.view = SharedMemoryReader(self.page.path)
        self._record = EarlyResults(self.page, lambda: (0, 0), lambda: (0, 0))

    def apply(self, command: Command, stamp_ms: int = STAMP_MS) -> int:
        """Apply an entry and update shared memory as the agent does. Return the entry's index."""
        index = self.machine.applied_index + 1
        data = codec.stamp(codec.encode(command), stamp_ms)
        self._record([Entry(index, 1, EntryKind.COMMAND, data)])
        self.machine.apply([(index, 1, data)])
        self.page.advance_watermarks(index, watermarks_to_advance(self.machine.take_changes()))
        return index

    def responses(self) -> Iterator[tuple[object, watermarks.Watermarks, int | None]]:
        """Yield the content, watermarks, and slot of each key and listing in :data:`NAMES`."""
        acl = self.reader.versions()[1], self.reader.tables(acl_rows.read_mode)[0]
        for name in NAMES:
            row, index, _, extras = self.reader.get(name)
            depends_on = watermarks.for_key(name) if row else watermarks.for_listing(b"")
            yield (name, row, index, extras, acl), depends_on, slot_for_key(name) if row else None
            rows, index, _ = self.reader.list(name)
            yield (name, rows, index, acl), watermarks.for_listing(name if rows else b""), None

    def close(self) -> None:
        self.reader.close()
        self.view.close()
        self.page.close()
        discard_machine(self.machine)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    with closing(Node(tmp_path)) as made:
        yield made


@pytest.mark.slow
def test_every_command_invalidates_each_response_that_it_changes(node: Node) -> None:
    """Covers both the watermarks and the leader's key slots. Add new commands here."""
    author = CommandGenerator(node.reader, FEATURE_LEVEL, seed=1)
    seen: set[type] = set()
    scripted: dict[int, Command] = {
        0: commands.RaiseLevel(FEATURE_LEVEL),
        900: rollouts.SetProtection(b"s/", rollouts.RolloutPolicy(["1"], 1_000, 1_000)),
        901: rollouts.UpdateRollout(1, 0, rollouts.Progress(0)),
        902: KvDeleteTree(b"restored"),
        903: KvPut(b"restored/1", b""),
        904: KvPut(b"restored/2", b""),
        905: KvDelete(b"restored/2"),
        906: commands.ReapTombstones(2**40),
        1_000: login.SetAuthRecord("ci", "", b"{}"),
        1_001: login.LogIn(0, "ci", "accessor", "ada", [], b"hash", 60_000),
        1_002: login.LogOut(b"hash"),
        1_003: login.ReapLogins(0),
        1_004: login.SetAuthRecord("ci", "", b"{}"),
        1_005: login.LogIn(0, "ci", "accessor", "ada", [], b"hash", 60_000, "ada"),
        1_006: login.EvictLogins("accessor", limit=1, count=1),
        1_007: login.RevokeSubject("ada", ["ci"]),
    }
    before = list(node.responses())
    for number in range(10_000):
        if number > max(scripted) and seen.issuperset(get_args(Command)):
            break
        author.now_ms += BATCH_MS
        command = scripted.get(number) or author.command() or commands.CheckState()
        if isinstance(command, login.LogIn):
            command = replace(command, seen_index=node.machine.data_index)
        seen |= {type(command), type(getattr(command, "command", None))}
        index = node.apply(command, author.now_ms)
        after = list(node.responses())
        for (old, depends_on, place), (new, *_) in zip(before, after, strict=True):
            if old != new:
                assert node.view.valid_until(depends_on, index - 1) == 0, (command, old)
                assert node.view.acknowledged(place) == index, (command, old)
        before = after
    assert not set(get_args(Command)) - seen


@pytest.mark.parametrize(
    "command",
    [
        KvPut(b"teams/b/k", b"2"),
        KvPut(b"teams/a/k", b"1"),
        KvDelete(b"teams/b/k"),
        KvDeleteTree(b"teams/b/"),
        Txn([TxnOperation("set", b"teams/b/k"), TxnOperation("set", b"top")]),
        commands.SessionRenew("s"),
        commands.ExpireKeys(STAMP_MS),
        TrimHistory(STAMP_MS),
    ],
)
def test_entry_that_changes_nothing_under_a_prefix_keeps_it_cached(
    node: Node, command: Command
) -> None:
    node.apply(KvPut(b"teams/b/k", b"1"))
    as_of = node.apply(KvPut(b"teams/a/k", b"1"))
    index = node.apply(command)
    depends_on = watermarks.for_key(b"teams/a/k") + watermarks.for_listing(b"teams/a/")
    assert node.view.valid_until(depends_on, as_of) == index


@pytest.mark.parametrize("key", [b"/a//" * 5, b"a/" + b"b" * 252 + b"/////c"], ids=["deep", "long"])
def test_deleting_any_prefix_of_a_key_invalidates_all_its_listings(node: Node, key: bytes) -> None:
    """Covers prefixes on both sides of the watermarks' tracking limits."""
    prefixes = [b"", *[key[:end] for end in range(-19, 0)], key]
    for deleted in prefixes:
        as_of = node.apply(KvPut(key, b""))
        node.apply(KvDeleteTree(deleted))
        for depends_on in (watermarks.for_key(key), *map(watermarks.for_listing, prefixes)):
            assert node.view.valid_until(depends_on, as_of) == 0


def test_older_state_invalidates_the_responses_of_a_newer_one(node: Node) -> None:
    """A repaired node can restart with an empty state."""
    node.page.advance_watermarks(9, [])
    node.page.reset()
    node.page.advance_watermarks(0, [watermarks.EVERYTHING])
    node.page.advance_watermarks(20, [])
    assert node.view.valid_until(watermarks.for_key(b"a"), 9) == 0


def test_fences_separate_the_watermarks_from_the_marked_index(node: Node) -> None:
    """The agent stores this index last, and a worker loads it first."""
    steps: list[object] = []
    words = mock.MagicMock()
    words.__getitem__.side_effect = lambda number: steps.append(number) or 1
    words.__setitem__.side_effect = lambda number, _: steps.append(number)
    with (
        mock.patch.object(node.page, "_words", words),
        mock.patch.object(node.view, "_words", words),
        mock.patch.object(shared_memory, "fence", side_effect=lambda: steps.append("fence")),
    ):
        node.page.advance_watermarks(2, [0])
        node.view.valid_until((0,), 1)
    marked = shared_memory._COVERED_INDEX
    mark = shared_memory._FIRST_WATERMARK
    assert steps == [marked, mark, "fence", marked, marked, "fence", mark]
