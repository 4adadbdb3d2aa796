"""Helpers for the state machine's tests: real SQLite files in a temporary directory."""

import tempfile
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path

import pytest

from service.domain import codec, results
from service.domain.commands import Command, KvDelete, KvPut
from service.features.state import REGISTRY
from service.store.machine import KvMachine
from service.store.reader import Reader

EntryOf = Callable[[Command | None], bytes | None]
STAMP_MS = 1_700_000_000_000


@cache
def _empty_state(*_levels: int) -> dict[str, bytes]:
    """The files of an empty state. They depend on the levels of the tables, which tests change."""
    with tempfile.TemporaryDirectory() as place:
        KvMachine(Path(place), REGISTRY).close()
        return {path.name: path.read_bytes() for path in Path(place).iterdir()}


def open_machine(directory: Path) -> KvMachine:
    """An empty directory gets a copy of an empty state, which is faster than creating one."""
    if not any(directory.iterdir()):
        for name, content in _empty_state(*(table.level for table in REGISTRY.tables)).items():
            (directory / name).write_bytes(content)
    return KvMachine(directory, REGISTRY)


def discard_machine(machine: KvMachine) -> None:
    """Close a machine without its last checkpoint, which takes longer than most tests."""
    machine._release(moved=False)


class Node:
    """A state machine with its reader, numbering entries by itself."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.machine = open_machine(directory)
        self.reader = Reader(directory)
        self.term = 1

    def apply(self, *batch: Command | None) -> list[bool | None]:
        """Apply a batch; for each entry whether it was ok, None for Raft's own."""
        index = self.machine.applied()[0]
        entries = [
            (index + 1 + offset, self.term, entry(command)) for offset, command in enumerate(batch)
        ]
        return [
            results.decode(result).ok if result else None for result in self.machine.apply(entries)
        ]

    def fill(self, name: bytes, count: int = 50) -> None:
        """Apply some keys and some deletions, in a few batches."""
        for start in range(0, count, 10):
            self.apply(
                *(
                    KvPut(b"%s/%04d" % (name, number), name * 40, number)
                    for number in range(start, start + 10)
                ),
                KvDelete(b"%s/%04d" % (name, start)),
            )

    def close(self) -> None:
        """Release the files."""
        self.reader.close()
        self.machine.close()


def entry(command: Command | None) -> bytes | None:
    """The bytes of a stamped entry."""
    return None if command is None else codec.stamp(codec.encode(command), STAMP_MS)


@pytest.fixture
def make_node(tmp_path: Path) -> Iterator[Callable[[str], Node]]:
    """Makes nodes, each in a directory of its own, and closes them."""
    nodes: list[Node] = []

    def make(name: str) -> Node:
        directory = tmp_path / name
        directory.mkdir(exist_ok=True)
        nodes.append(Node(directory))
        return nodes[-1]

    yield make
    for made in nodes:
        made.reader.close()
        discard_machine(made.machine)


@pytest.fixture
def node(make_node: Callable[[str], Node]) -> Node:
    """One fresh node."""
    return make_node("node")


@pytest.fixture
def entry_of() -> EntryOf:
    """The function that turns a command into the bytes of an entry."""
    return entry
