"""A feature level can add columns, migrate rows, and drop tables."""

import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from sqlite3 import Connection
from typing import Any, NamedTuple

import pytest
from sqlalchemy import Column, Index, Integer, LargeBinary, Text, text

from service.domain.commands import KvPut, RaiseLevel
from service.domain.levels import FEATURE_LEVEL
from service.store.dbapi import dbapi2
from service.store.disk import engine, files, schema
from service.store.machine import KvMachine
from service.store.registry import Registry, StatePart
from service.store.row_mapper import RowMapper
from service.store.tables import OnRestore, StateTable, Trigger, added_in, strict_table
from tests.support.state_node import entry

ON_PUT = "AFTER INSERT ON kv BEGIN INSERT INTO labels (key) VALUES (NEW.key); END"
ON_LABEL = "AFTER INSERT ON labels BEGIN INSERT INTO pins VALUES (NEW.key); END"
ON_UPDATE = "AFTER UPDATE ON labels BEGIN DELETE FROM labels WHERE key = NEW.key; END"
UPGRADE = [(2, 1, entry(RaiseLevel(FEATURE_LEVEL)))]


class Label(NamedTuple):
    """A row whose second column replaces the ``pins`` table at level 7."""

    key: bytes
    is_pinned: bool = False


LABELS = RowMapper("labels", Label)


def declare(name: str, *parts: Any, **options: Any) -> StateTable:
    """Declare a level-6 table with a key column."""
    table = strict_table(name, Column("key", LargeBinary, primary_key=True), *parts)
    return StateTable(table, 6, OnRestore.KEEP, **options)


def new_release(after_migration: Callable[[Connection], object] = lambda _: None) -> Registry:
    """Return a registry that uses every kind of schema change."""

    def migrate(connection: Connection) -> None:
        connection.execute("UPDATE labels SET is_pinned = key IN (SELECT key FROM pins)")
        after_migration(connection)

    labels = declare(
        "labels",
        added_in(7, Column("is_pinned", Integer, nullable=False, server_default=text("0"))),
        added_in(7, Index("pinned_labels", "is_pinned")),
        migrations={7: migrate},
        triggers={
            "on_put": ON_PUT,
            "on_label": Trigger(ON_LABEL, removed_in=7),
            "on_update": Trigger(ON_UPDATE, added_in=7),
        },
    )
    return Registry(StatePart([labels, declare("pins", removed_in=7)]))


def start(directory: Path, registry: Registry) -> closing[KvMachine]:
    """Create a level-6 state with one pinned label."""
    directory.mkdir(exist_ok=True)
    machine = KvMachine(directory, registry, initial_level=6)
    machine.apply([(1, 1, entry(KvPut(b"a", b"")))])
    return closing(machine)


def test_declared_changes_have_no_effect_until_their_level(tmp_path: Path) -> None:
    """Old and new releases have the same schema text and digest during a rolling upgrade."""
    labels = declare("labels", triggers={"on_put": ON_PUT, "on_label": ON_LABEL})
    old_release = Registry(StatePart([labels, declare("pins")]))
    with start(tmp_path / "old", old_release) as old, start(tmp_path / "new", new_release()) as new:
        assert new.digest() == old.digest()
        assert schema.schema_text(new._connection) == schema.schema_text(old._connection)


def test_migrated_file_has_the_schema_of_a_new_file(tmp_path: Path) -> None:
    """Otherwise, other nodes would reject its Raft snapshots."""
    with start(tmp_path, new_release()) as machine:
        machine.apply(UPGRADE)
        migrated = schema.schema_text(machine._connection)
        assert migrated == schema.expected_schema_text(machine.registry.tables, FEATURE_LEVEL)
    names = {name for _, name, _, _ in migrated}
    assert {"pinned_labels", "on_put", "on_update"} <= names
    assert not {"pins", "on_label"} & names


def test_added_column_is_written_and_digested_from_its_level_on(tmp_path: Path) -> None:
    """The same write works at both levels."""
    with start(tmp_path, new_release()) as machine:
        LABELS.insert(machine._connection, Label(b"b", is_pinned=True))
        assert LABELS.find(machine._connection, "WHERE key = ?", (b"b",)) == Label(b"b")
        machine.apply(UPGRADE)
        before = machine.digest()
        LABELS.replace(machine._connection, Label(b"b", is_pinned=False))
        assert machine.digest() != before
        with pytest.raises(dbapi2.OperationalError, match="no column named is_pinned"):
            RowMapper("kv", Label).insert(machine._connection, Label(b"c"))


def test_open_reader_sees_the_migration_in_its_next_transaction(tmp_path: Path) -> None:
    """A worker keeps its connections and prepared statements across the schema change."""
    with (
        start(tmp_path, new_release()) as machine,
        closing(engine.open_reader(files.state_path(tmp_path, machine.generation))) as reader,
    ):
        reader.execute("BEGIN")
        assert engine.level(reader) == 6
        machine.apply(UPGRADE)
        assert LABELS.select(reader) == [Label(b"a")]
        assert reader.execute("SELECT key FROM pins").fetchall() == [(b"a",)]
        reader.execute("COMMIT")
        assert LABELS.select(reader) == [Label(b"a", is_pinned=True)]
        assert engine.level(reader) == FEATURE_LEVEL


def test_crash_during_a_migration_leaves_the_previous_level(tmp_path: Path) -> None:
    """A node restarts from the files that a kill would leave behind, and migrates again."""
    running = tmp_path / "running"
    crashed = tmp_path / "crashed"

    def copy_files(connection: Connection) -> None:
        # Overflow the page cache, so that uncommitted pages reach the write-ahead log.
        connection.execute("PRAGMA cache_size = 1")
        connection.execute("INSERT INTO pins VALUES (zeroblob(500000))")
        shutil.copytree(running, crashed)

    with start(running, new_release(copy_files)) as machine:
        before = machine.digest()
        machine.apply(UPGRADE)
        after = machine.digest()
    with closing(KvMachine(crashed, new_release())) as restarted:
        assert restarted.digest() == before
        restarted.apply(UPGRADE)
        assert restarted.digest() == after


def test_unsafe_additions_are_rejected_when_declared() -> None:
    """These would work on an empty test database, but not on a real one."""
    with pytest.raises(ValueError, match="nullable or have a server_default"):
        added_in(7, Column("owner", Text, nullable=False))
    with pytest.raises(ValueError, match="can't be unique"):
        added_in(7, Index("owners", "owner", unique=True))
    with pytest.raises(ValueError, match="must come last"):
        declare("labels", added_in(7, Column("owner", Text)), Column("title", Text))
