"""Paginated queries for saving a snapshot. Run them in one transaction for a consistent view."""

from collections.abc import Iterator
from sqlite3 import Connection
from typing import NamedTuple

from service.domain.catalog.autopilot import StoredConfiguration
from service.domain.entries import Row
from service.store import index_offset, statements
from service.store.row_mapper import RowMapper
from service.store.rows import scans
from service.store.rows import sessions as session_rows

_KEYS = (
    "SELECT key, value, flags, lock_index, session, create_index, modify_index FROM kv ORDER BY key"
)
_AUTOPILOT = RowMapper("autopilot", StoredConfiguration)
_TOMBSTONES = "SELECT key, x'', modify_index FROM tombstones ORDER BY key"


class SnapshotIndexes(NamedTuple):
    """The Raft position and table indexes recorded in a snapshot.

    ``index`` and ``term`` identify the last applied entry. The rest are table modify indexes.
    """

    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    term: int
    kv_index: int
    tombstones_index: int
    sessions_index: int


def read_indexes(connection: Connection) -> SnapshotIndexes:
    index, term, kv_index, _ = connection.execute(statements.META).fetchone()
    (tombstones_index,) = connection.execute(
        "SELECT ifnull(max(modify_index), 0) FROM tombstones"
    ).fetchone()
    index += index_offset.read(connection)
    return SnapshotIndexes(
        index, term, kv_index, tombstones_index, session_rows.table_index(connection)
    )


def keys(connection: Connection) -> Iterator[list[Row]]:
    """Yield pages of keys in byte order."""
    for page in scans.chunks(connection.execute(_KEYS)):
        yield scans.decode_rows(page)


def tombstones(connection: Connection) -> Iterator[list[tuple[bytes, int]]]:
    """Yield pages of (deleted key, deletion index) pairs."""
    for page in scans.chunks(connection.execute(_TOMBSTONES)):
        yield [(key, index) for key, _, index in page]


def autopilot(connection: Connection) -> StoredConfiguration | None:
    """Read the autopilot configuration. Return None if it's unset or this build has no catalog."""
    if not connection.execute("SELECT 1 FROM sqlite_schema WHERE name = 'autopilot'").fetchall():
        return None
    return _AUTOPILOT.find(connection)
