"""Declares the tables of rollouts, of their candidates and of their fleets."""

from collections.abc import Iterator
from contextlib import contextmanager
from sqlite3 import Connection

from sqlalchemy import (
    Column,
    Index,
    Integer,
    LargeBinary,
    MetaData,
    Table,
    Text,
)

from service.features.history.rows import LEVEL
from service.features.rollouts import rows
from service.store.disk import engine
from service.store.tables import OnRestore, Restore, StateTable


@contextmanager
def _around_restore(connection: Connection, restore: Restore) -> Iterator[None]:
    for rollout in rows.active(connection):
        state = rows.cut_short(rollout, engine.level(connection))
        ended = rollout.ended(state, "a restore has replaced the keys", restore.stamp_ms)
        rows.store(connection, restore.index, ended)
    yield


_tables = MetaData()
ROLLOUTS = StateTable(
    Table(
        rows.TABLE,
        _tables,
        Column("id", Integer, primary_key=True),
        Column("prefix", LargeBinary, nullable=False),
        Column("state", Text, nullable=False),
        Column("has_steps", Integer, nullable=False),
        Column("ended_ms", Integer, nullable=False),
        Column("record", LargeBinary, nullable=False),  # a Rollout
        Index("rollouts_by_state", "state", "ended_ms"),
        sqlite_strict=True,
    ),
    level=LEVEL,
    on_restore=OnRestore.KEEP,
    around_restore=_around_restore,
)
CANDIDATES = StateTable(
    Table(
        "candidates",
        _tables,
        Column("id", Integer, primary_key=True),
        Column("keys", LargeBinary, nullable=False),  # a list of NewValue
        sqlite_strict=True,
    ),
    level=LEVEL,
    on_restore=OnRestore.EMPTY,
    purge=rows.purge,
)
FLEETS = StateTable(
    Table(
        "rollout_fleets",
        _tables,
        Column("key", LargeBinary, primary_key=True),  # the ids of the rollout and of the record
        Column("rollout", Integer, nullable=False),
        Column("is_chosen", Integer, nullable=False),
        Column("record", LargeBinary, nullable=False),  # a FleetRecord
        Index("rollout_fleets_by_rollout", "rollout", "is_chosen"),
        sqlite_with_rowid=False,
        sqlite_strict=True,
    ),
    level=rows.EVIDENCE_LEVEL,
    on_restore=OnRestore.EMPTY,
)


TABLES = [ROLLOUTS, CANDIDATES, FLEETS]
