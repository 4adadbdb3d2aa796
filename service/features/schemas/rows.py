"""The table of schemas, and its queries."""

from collections.abc import Iterator
from contextlib import contextmanager
from sqlite3 import Connection
from typing import NamedTuple

from sqlalchemy import Column, Integer, LargeBinary, MetaData, Table

from service.domain.effects import NO_CHECKS, Checks
from service.store.disk import engine
from service.store.tables import Archived, OnRestore, Restore, StateTable

LEVEL = 4
SCHEMAS_MAX = 256
"""Each write is compared with all bound prefixes. A change needs a new feature level."""
SCHEMA_BYTES_MAX = 128 * 1024
TOO_MANY = "too-many-schemas"
"""The refusal of a schema beyond :data:`SCHEMAS_MAX`."""


class Binding(NamedTuple):
    """A schema and its prefix.

    :ivar at: the index of the change that has bound it.
    :ivar schema: JSON. After the restore of a crafted archive, it can be any bytes.
    """

    prefix: bytes
    enforce: bool
    at: int
    schema: bytes

    @property
    def mode(self) -> str:
        """``enforce`` or ``warn``."""
        return "enforce" if self.enforce else "warn"


@contextmanager
def _around_restore(connection: Connection, restore: Restore) -> Iterator[None]:
    yield
    store_version(connection, restore.index)


SCHEMAS = StateTable(
    Table(
        "schemas",
        MetaData(),
        Column("prefix", LargeBinary, primary_key=True),
        Column("enforce", Integer, nullable=False),
        Column("at", Integer, nullable=False),
        Column("schema", LargeBinary, nullable=False),
        sqlite_strict=True,
    ),
    level=LEVEL,
    on_restore=OnRestore.KEEP,
    archived=Archived(
        indexes=("at",),
        refused={
            "whose prefix is not a folder": (
                "length(prefix) NOT BETWEEN 2 AND 1024 OR substr(prefix, -1) != x'2f'"
            ),
            "with an invalid mode": "enforce NOT IN (0, 1)",
            f"with more than {SCHEMA_BYTES_MAX} bytes": f"length(schema) > {SCHEMA_BYTES_MAX}",
            f"beyond the limit of {SCHEMAS_MAX}": f"(SELECT count(*) FROM schemas) > {SCHEMAS_MAX}",  # noqa: S608  # no user input
        },
    ),
    around_restore=_around_restore,
)


def checks(connection: Connection) -> Checks:
    """Read the bound prefixes, in their order, and the index of the last change of a schema."""
    if engine.level(connection) < LEVEL:
        return NO_CHECKS
    query = "SELECT coalesce(max(modify_index), 0) FROM table_indexes WHERE name = 'schemas'"
    version = connection.execute(query).fetchone()[0]
    found = connection.execute("SELECT prefix FROM schemas ORDER BY prefix")
    return Checks(version, tuple(prefix for (prefix,) in found))


def store_version(connection: Connection, index: int) -> None:
    """Record a change of the schemas. The nodes then stop all writes that were checked earlier."""
    connection.execute("REPLACE INTO table_indexes VALUES ('schemas', ?)", (index,))


def find(connection: Connection, prefix: bytes) -> Binding | None:
    """Read the schema that is bound to exactly this prefix."""
    row = connection.execute("SELECT * FROM schemas WHERE prefix = ?", (prefix,)).fetchone()
    return Binding(row[0], bool(row[1]), row[2], row[3]) if row else None


def overview(connection: Connection) -> list[Binding]:
    """Read all bindings without their schemas, in the order of their prefixes."""
    found = connection.execute("SELECT prefix, enforce, at FROM schemas ORDER BY prefix")
    return [Binding(prefix, bool(enforce), at, b"") for prefix, enforce, at in found]
