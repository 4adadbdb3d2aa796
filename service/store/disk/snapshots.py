"""Creation and verification of Raft snapshots.

A Raft snapshot is a copy of the SQLite file that the leader sends to a lagging follower.
"""

import tempfile
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from sqlite3 import Connection

from service.errors import StateUnreadable
from service.store import index_offset, statements
from service.store.dbapi import dbapi2
from service.store.disk import engine, files, schema
from service.store.tables import StateTable

CHUNK_BYTES = 1024 * 1024


class FileCapture:
    """A point-in-time snapshot of the state.

    Creating one is cheap because it only opens a read transaction. :meth:`write` later copies the
    database in a single step, since SQLite would restart an incremental backup after every commit.
    The write-ahead log grows until the copy finishes.

    :param path: the current state file.
    :param check: verifies all page checksums and raises on a mismatch. Without it, SQLite would
        silently copy corrupt pages.
    """

    def __init__(self, path: Path, check: Callable[[], object]) -> None:
        self._directory = path.parent
        self._check = check
        self._connection: Connection | None = engine.open_reader(path)
        self._copy: Path | None = None
        self._connection.execute("BEGIN")
        meta_row = self._connection.execute(statements.META).fetchone()
        self.index: int = meta_row[0]
        self.term: int = meta_row[1]

    def write(self, sink: Callable[[bytes], object]) -> None:
        """Copy the state to a temporary file, verify it, and stream it to ``sink``.

        Later calls reuse the same file.

        :raises StateFileCorrupt: if a page is corrupt, before anything is sent to ``sink``.
        :raises StateUnreadable: if copying fails or yields the wrong index or term.
        """
        if self._copy is None:
            self._copy = self._make_copy()
        with self._copy.open("rb") as file:
            while chunk := file.read(CHUNK_BYTES):
                sink(chunk)

    def close(self) -> None:
        """End the read transaction and remove the copy. Idempotent."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None
        if self._copy is not None:
            files.remove(self._copy)
            self._copy = None

    def _make_copy(self) -> Path:
        if self._connection is None:
            raise StateUnreadable("the snapshot is already closed")
        self._check()
        with tempfile.NamedTemporaryFile(
            prefix="capture-", suffix=".tmp", dir=self._directory, delete=False
        ) as file:
            copy = Path(file.name)
        try:
            with closing(dbapi2.connect(str(copy), isolation_level=None)) as target:
                target.execute("PRAGMA journal_mode = off").fetchall()
                target.execute("PRAGMA synchronous = off")
                self._connection.backup(target)
                actual = tuple(target.execute(statements.META).fetchone()[:2])
        except engine.DATABASE_ERRORS as error:
            cause = engine.find_cause(error, copy)  # before removing the copy frees up space
            files.remove(copy)
            raise engine.wrap_error(f"the state can't be copied to {copy}", error) from cause
        if actual != (self.index, self.term):
            files.remove(copy)
            raise StateUnreadable(
                f"snapshot has index and term {actual}, expected {(self.index, self.term)}"
            )
        self._connection.execute("COMMIT")
        return copy


def receive(path: Path, read: Callable[[int], bytes]) -> None:
    """Write an incoming snapshot to a new file.

    :param read: returns up to ``n`` bytes, or ``b""`` at the end. Its exceptions propagate.
    :raises StateUnreadable: if the file can't be written.
    """
    problem = f"the snapshot can't be written to {path}"
    with files.wrap_os_errors(problem):
        files.remove(path)
        path.touch()
    while chunk := read(CHUNK_BYTES):
        with files.wrap_os_errors(problem), path.open("ab") as file:
            file.write(chunk)


def verify(path: Path, tables: Sequence[StateTable], index: int, term: int) -> None:
    """Verify a snapshot's integrity, schema, index, and term.

    :raises StateUnreadable: if any check fails.
    """
    try:
        with closing(engine.open_writer(path)) as connection:
            problems = [row[0] for row in connection.execute("PRAGMA quick_check(3)").fetchall()]
            if problems != ["ok"]:
                raise StateUnreadable(f"the snapshot is corrupt: {'; '.join(problems)}")
            level = engine.level(connection)
            if not _has_expected_schema(connection, tables, level):
                raise StateUnreadable(f"the snapshot's schema doesn't match feature level {level}")
            meta_row = connection.execute(statements.META).fetchone()
    except engine.DATABASE_ERRORS as error:
        raise StateUnreadable(f"the snapshot is corrupt: {error}") from error
    if meta_row is None or tuple(meta_row[:2]) != (index, term):
        raise StateUnreadable(
            f"the snapshot has index and term {meta_row and tuple(meta_row[:2])}, but should have"
            f" {(index, term)}"
        )
    if superseded_by := meta_row[3]:
        raise StateUnreadable(
            f"the snapshot is outdated: generation {superseded_by} had already replaced its state"
        )


def _has_expected_schema(connection: Connection, tables: Sequence[StateTable], level: int) -> bool:
    """Return whether a state file's schema exactly matches a feature level."""
    actual = _normalize_whitespace(schema.schema_text(connection))
    expected = _normalize_whitespace(schema.expected_schema_text(tables, level))
    # Compare the tables first, since we need to query one of them for the index offset.
    if any(row not in actual for row in expected if row[0] == "table"):
        return False
    offset = index_offset.read(connection)
    return actual == _normalize_whitespace(schema.expected_schema_text(tables, level, offset))


def _normalize_whitespace(rows: list[tuple[str, ...]]) -> list[tuple[object, ...]]:
    """Split each statement into words, since whitespace varies between SQLAlchemy versions."""
    return [(*names, sql.split()) for *names, sql in rows]
