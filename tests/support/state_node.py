"""Helpers for the state machine's tests: real SQLite files in a temporary directory."""

import tempfile
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path

import pytest

from service.domain import codec, results
from service.domain.commands import Command, KvDelete, KvPut
from service.domain.levels import FEATURE_LEVEL
from service.domain.stored_texts.failures import text_of
from service.features.state import REGISTRY
from service.store.disk import files
from service.store.machine import KvMachine
from service.store.reader import Reader

EntryOf = Callable[[Command | None], bytes | None]
STAMP_MS = 1_700_000_000_000


@cache
def _empty_state(level: int, *_table_levels: int) -> dict[str, bytes]:
    """Return the files of an empty state at a feature level.

    :param _table_levels: only part of the cache key, because some tests patch the tables.
    """
    with tempfile.TemporaryDirectory() as place:
        KvMachine(Path(place), REGISTRY, initial_level=level).close()
        return {path.name: path.read_bytes() for path in Path(place).iterdir()}


def open_machine(directory: Path, *, initial_level: int = FEATURE_LEVEL) -> KvMachine:
    """Open the state in a directory, or start an empty one at ``initial_level`` if there is none.

    The empty state is copied from a template, which is much faster than creating its tables.
    """
    if not files.generations(directory):
        template = _empty_state(initial_level, *(table.level for table in REGISTRY.tables))
        for name, content in template.items():
            (directory / name).write_bytes(content)
    return KvMachine(directory, REGISTRY)


def discard_machine(machine: KvMachine) -> None:
    """Close a state machine, skipping the final checkpoint, which is slower than most tests."""
    machine._file.close(checkpointed=False)


class Node:
    """A state machine and its reader. Log indexes are assigned automatically."""

    def __init__(self, directory: Path, *, initial_level: int = FEATURE_LEVEL) -> None:
        self.directory = directory
        self.machine = open_machine(directory, initial_level=initial_level)
        self.reader = Reader(directory)
        self.term = 1

    def apply(self, *batch: Command | None) -> list[bool | None]:
        """Apply a batch and return whether each command succeeded, or None for a no-op entry."""
        index = self.machine.applied()[0]
        entries = [
            (index + 1 + offset, self.term, entry(command)) for offset, command in enumerate(batch)
        ]
        return [
            results.decode(result).ok if result else None for result in self.machine.apply(entries)
        ]

    def fill(self, name: bytes, count: int = 50) -> None:
        """Write ``count`` keys under ``name`` in batches of ten, deleting one from each batch."""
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
    """Encode a command as a log entry with a fixed timestamp."""
    return None if command is None else codec.stamp(codec.encode(command), STAMP_MS)


def failure_messages(result: results.TxnResult) -> list[tuple[int, str]]:
    """Return the position of each failed operation, with the message that a client would see."""
    return [(position, text_of(failure)) for position, failure in result.failures]


@pytest.fixture
def initial_level() -> int:
    """Return the feature level at which the node and worker fixtures start.

    To test an upgrade, use ``@pytest.mark.parametrize("initial_level", [6])``.
    """
    return FEATURE_LEVEL


@pytest.fixture
def make_node(tmp_path: Path, initial_level: int) -> Iterator[Callable[[str], Node]]:
    """Return a factory for nodes in separate directories. They're closed at teardown."""
    nodes: list[Node] = []

    def make(name: str) -> Node:
        directory = tmp_path / name
        directory.mkdir(exist_ok=True)
        nodes.append(Node(directory, initial_level=initial_level))
        return nodes[-1]

    yield make
    for made in nodes:
        made.reader.close()
        discard_machine(made.machine)


@pytest.fixture
def node(make_node: Callable[[str], Node]) -> Node:
    """Return an empty node."""
    return make_node("node")


@pytest.fixture
def entry_of() -> EntryOf:
    """Return :func:`entry`."""
    return entry
