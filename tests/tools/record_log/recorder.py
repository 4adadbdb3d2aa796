"""Applies commands to a state, and keeps their entries, results and digests."""

import io
from functools import partial
from pathlib import Path
from typing import NamedTuple

from kvorum.snapshots import container
from service.domain.codec import decode, encode, stamp
from service.domain.commands import Command, RestoreBegin, RestoreCommit
from service.features.backup.parts import RestoreParts
from service.features.backup.save import write_state
from service.features.state import REGISTRY
from service.store.machine import KvMachine
from service.store.reader import Reader
from tests.tools.record_log.generator import STAMP_MS

BATCHES_PER_TERM = 50


class Batch(NamedTuple):
    """A batch's (term, data) entries, their encoded results, and the resulting state digest."""

    entries: list[tuple[int, bytes | None]]
    results: list[bytes]
    digest: str | None


class Recorder:
    """A fresh state machine and the log applied to it.

    :ivar now_ms: the timestamp for the next entries.
    """

    def __init__(self, folder: Path) -> None:
        self._machine = KvMachine(folder, REGISTRY, initial_level=None)
        self.reader = Reader(folder)
        self.batches: list[Batch] = []
        self.now_ms = STAMP_MS

    def close(self) -> None:
        """Close the state."""
        self.reader.close()
        self._machine.close()

    @property
    def index(self) -> int:
        """The index of the last entry, as clients see it."""
        return self._machine.data_index

    def apply(self, *commands: Command | bytes | None, has_digest: bool = True) -> None:
        """Apply a batch. Pass bytes for an encoded command, or None for an internal Raft entry."""
        term = 1 + len(self.batches) // BATCHES_PER_TERM
        encoded = (item if isinstance(item, bytes | None) else encode(item) for item in commands)
        entries = [(term, data and stamp(data, self.now_ms)) for data in encoded]
        numbered = enumerate(entries, self._machine.applied_index + 1)
        results = self._machine.apply([(index, *entry) for index, entry in numbered])
        digest = self._machine.digest().sha256 if has_digest else None
        self.batches.append(Batch(entries, list(results), digest))

    def save(self) -> list[Command]:
        """Save the state with all its tables, and return the commands that restore it."""
        written, _ = self.reader.tables(partial(write_state, io.BytesIO(), "", True, True))
        indexes = written.indexes
        pieces = written.writer.finish(indexes.index, indexes.term, self.now_ms, written.version)
        parts = RestoreParts(io.BytesIO(), f"saved-{self.index}", 2**20, keep_secrets=True)
        container.Reader(io.BytesIO(b"".join(pieces)).read).read_all(parts.read_state)
        commit = RestoreCommit(
            *(parts.id, parts.count, parts.kv_index, parts.sessions_index),
            last_index=parts.last_index,
            tables=list(parts.tables),
            saved_ms=self.now_ms if parts.tables else 0,
            saved_level=parts.level,
        )
        staged = (decode(stamp(data, 0))[1] for data in parts.written())
        return [RestoreBegin(parts.id), *staged, commit]
