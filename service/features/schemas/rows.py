"""Reads the stored schemas, and tracks the index of their last change."""

from sqlite3 import Connection
from typing import NamedTuple

from service.domain.effects import NO_CHECKS, Checks
from service.store.disk import engine

LEVEL = 4
DIGESTS_LEVEL = 5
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


def checks(connection: Connection) -> Checks:
    """Read the sorted prefixes that have a schema, and the index of the last change of a schema."""
    if (level := engine.level(connection)) < LEVEL:
        return NO_CHECKS
    query = "SELECT coalesce(max(modify_index), 0) FROM table_indexes WHERE name = 'schemas'"
    version = connection.execute(query).fetchone()[0]
    found = dict(connection.execute("SELECT prefix, at FROM schemas ORDER BY prefix").fetchall())
    return Checks(version, tuple(found), tuple(found.values()), level >= DIGESTS_LEVEL)


def store_version(connection: Connection, index: int) -> None:
    """Record a change of the schemas."""
    connection.execute("REPLACE INTO table_indexes VALUES ('schemas', ?)", (index,))


def find(connection: Connection, prefix: bytes) -> Binding | None:
    """Read the schema that is bound to exactly this prefix."""
    row = connection.execute("SELECT * FROM schemas WHERE prefix = ?", (prefix,)).fetchone()
    return Binding(row[0], bool(row[1]), row[2], row[3]) if row else None


def overview(connection: Connection) -> list[Binding]:
    """Read all bindings without their schemas, in the order of their prefixes."""
    found = connection.execute("SELECT prefix, enforce, at FROM schemas ORDER BY prefix")
    return [Binding(prefix, bool(enforce), at, b"") for prefix, enforce, at in found]
