"""The tables of ``state.db``.

The table ``kv`` has a rowid, and a unique index on the keys. Two alternatives were measured: a
table WITHOUT ROWID, and a second (covering) index for ``?keys`` listings. The measurements show µs
per key, with 100,000 keys, batches of 64 puts and SQLite 3.53:

====================  ======  ============  ===============
128-byte values       rowid   without       covering index
====================  ======  ============  ===============
put of a new key      12.5    18.5          21.9
put of a known key    13.5    13.8          24.8
get                   7.1     6.2           6.5
listing keys          1.0     0.4           0.3
put known key, 4 KiB  32      37            37
get, 4 KiB            6.9     13.8          6.6
====================  ======  ============  ===============

In a table without a rowid, the values are stored in the B-tree of the keys. So inserting new keys
in random order changes many more pages, and values above 1,002 bytes need overflow pages. With the
second index, every write changes one more page. For the cluster, a write is more expensive than a
read. Therefore the table ``kv`` has a rowid and no second index, although a listing of 1,000 keys
then takes half a millisecond longer.

Triggers update the applied index with each change of a key. So a batch of plain puts needs only one
statement and no explicit transaction: the statement changes the keys and the applied index
together, and the thread releases the interpreter lock once instead of four times. The triggers can
compute the applied index from the ModifyIndex of the changed row, because both belong to the same
entry. If the last entries of a batch change nothing, no trigger runs for these entries, so a second
statement sets the applied index. A crash between the two statements is harmless: the node applies
these entries again, and again they change nothing.

SQLite does not store checksums of its pages. kvorum stores them in a separate file
(:mod:`service.store.disk.page_checksums`).
"""

from sqlalchemy import (
    DDL,
    CheckConstraint,
    Column,
    Index,
    Integer,
    LargeBinary,
    MetaData,
    Table,
    Text,
    UniqueConstraint,
    event,
)

from service.domain.levels import FEATURE_LEVEL, FIRST
from service.errors import StateUnreadable

APPLICATION_ID = 0x6B766F72
"""SQLite's application id in the header of every state file: the letters ``kvor``."""

FORMAT_VERSION = 2
"""The format number of a state file at the first feature level. Each further level increases the
number by one. So a version of kvorum that does not support the level refuses the file.
"""

UNSUMMED_VERSION = 1
"""The format number of older state files, which have the same tables but no checksums. When the
agent opens such a file, it verifies the file and adds the checksums
(:mod:`service.store.disk.upgrade`).
"""

metadata = MetaData()

kv = Table(
    "kv",
    metadata,
    Column("key", LargeBinary, nullable=False, unique=True),
    # An unsigned 64-bit number, stored as the signed number with the same bits.
    Column("flags", Integer, nullable=False),
    Column("lock_index", Integer, nullable=False),
    Column("session", Text),
    Column("create_index", Integer, nullable=False),
    Column("modify_index", Integer, nullable=False),
    # The value is the last column, so that SQLite can read the other columns without overflow
    # pages.
    Column("value", LargeBinary, nullable=False),
    sqlite_strict=True,
)

tombstones = Table(
    "tombstones",
    metadata,
    Column("key", LargeBinary, primary_key=True),
    Column("modify_index", Integer, nullable=False),
    Column("deleted_at_ms", Integer, nullable=False),  # the leader's time, since 1970
    sqlite_with_rowid=False,
    sqlite_strict=True,
)

events = Table(
    "events",
    metadata,
    Column("ltime", Integer, primary_key=True),
    Column("id", Text, nullable=False),
    Column("name", LargeBinary, nullable=False),
    Column("payload", LargeBinary, nullable=False),
    Column("node_filter", LargeBinary, nullable=False),
    Column("service_filter", LargeBinary, nullable=False),
    Column("tag_filter", LargeBinary, nullable=False),
    sqlite_strict=True,
)

servers = Table(
    "servers",
    metadata,
    Column("id", Text, primary_key=True),
    Column("name", Text, nullable=False),
    Column("address", Text, nullable=False),
    Column("voter", Integer, nullable=False),
    Column("alive", Integer, nullable=False),
    Column("create_index", Integer, nullable=False),
    Column("modify_index", Integer, nullable=False),
    Column("check_index", Integer, nullable=False),
    sqlite_with_rowid=False,
    sqlite_strict=True,
)

autopilot = Table(
    "autopilot",
    metadata,
    Column("id", Integer, CheckConstraint("id = 1"), primary_key=True),
    # An AutopilotConfiguration from service.domain.commands, in msgpack.
    Column("configuration", LargeBinary, nullable=False),
    Column("create_index", Integer, nullable=False),
    Column("modify_index", Integer, nullable=False),
    sqlite_strict=True,
)

table_indexes = Table(
    "table_indexes",
    metadata,
    Column("name", Text, primary_key=True),
    # The index of the last change under this name, including deletions.
    Column("modify_index", Integer, nullable=False),
    sqlite_with_rowid=False,
    sqlite_strict=True,
)

meta = Table(
    "meta",
    metadata,
    Column("id", Integer, CheckConstraint("id = 1"), primary_key=True),
    Column("applied_index", Integer, nullable=False),
    Column("applied_term", Integer, nullable=False),
    # The index of the last entry that has changed any key.
    Column("kv_index", Integer, nullable=False),
    # The generation of the file that has replaced this file; 0 if this file is in use.
    Column("superseded_by", Integer, nullable=False),
    sqlite_strict=True,
)

kv_sessions = Index(
    "kv_sessions", kv.c.session.collate("NOCASE"), sqlite_where=kv.c.session.is_not(None)
)
"""An index on the session that holds a key. It contains only locked keys, so a plain put does not
change the index.
"""

sessions = Table(
    "sessions",
    metadata,
    Column("id", Text, primary_key=True),
    Column("name", LargeBinary, nullable=False),  # any text from the client, in UTF-8
    Column("node", Text, nullable=False),
    Column("lock_delay_ns", Integer, nullable=False),
    Column("behavior", Text, nullable=False),
    Column("ttl", Text, nullable=False),  # as the client wrote it
    Column("ttl_ns", Integer, nullable=False),  # 0 if there is no TTL
    Column("checks", LargeBinary, nullable=False),  # msgpack: node checks, service checks
    Column("create_index", Integer, nullable=False),
    # The index of the last renewal, or of the creation.
    Column("renewed_index", Integer, nullable=False),
    sqlite_with_rowid=False,
    sqlite_strict=True,
)

lock_delays = Table(
    "lock_delays",
    metadata,
    Column("key", LargeBinary, primary_key=True),
    Column("since_index", Integer, nullable=False),  # the index at which the lock was lost
    Column("duration_ns", Integer, nullable=False),
    sqlite_with_rowid=False,
    sqlite_strict=True,
)

restoring = Table(
    "restoring",
    metadata,
    Column("id", Integer, CheckConstraint("id = 1"), primary_key=True),
    Column("restore", Text, nullable=False),  # the restore in progress; empty if there is none
    Column("parts", Integer, nullable=False),
    Column("touched_at_ms", Integer, nullable=False),  # the leader's time, since 1970
    Column("committed", Text, nullable=False),  # the last completed restore
    sqlite_strict=True,
)

restoring_kv = Table(
    "restoring_kv",
    metadata,
    Column("key", LargeBinary, primary_key=True),
    *(
        Column(column.name, column.type, nullable=column.nullable)
        for column in kv.columns
        if column is not kv.c.key
    ),
    sqlite_strict=True,
)
"""The keys of an archive during a restore. The table has the same columns as ``kv``."""

restoring_records = Table(
    "restoring_records",
    metadata,
    Column("position", Integer, primary_key=True),
    Column("name", Text, nullable=False),
    Column("body", LargeBinary, nullable=False),
    sqlite_strict=True,
)

requests = Table(
    "requests",
    metadata,
    Column("first_index", Integer, primary_key=True),  # the index of the entry that was applied
    Column("id", Text, nullable=False, unique=True),  # the client's idempotency key
    Column("digest", LargeBinary, nullable=False),  # the digest of the request
    Column("result", LargeBinary, nullable=False),  # encoded by service.domain.results
    Column("memo", LargeBinary, nullable=False),
    Column("end_bytes", Integer, nullable=False),  # the total size of all rows up to this one
    sqlite_strict=True,
)

acl_records = Table(
    "acl_records",
    metadata,
    Column("id", Text, primary_key=True),  # begins with the kind
    Column("kind", Text, nullable=False),
    # A second unique key: the name of a policy or role, or the hash of a token's secret.
    Column("name", LargeBinary, nullable=False),
    Column("expires_ms", Integer, nullable=False),  # since 1970, rounded up; 0 for never
    Column("record", LargeBinary, nullable=False),  # service.domain.acl.records in msgpack
    UniqueConstraint("kind", "name"),
    sqlite_with_rowid=False,
    sqlite_strict=True,
)

notes = Table(
    "notes",
    metadata,
    Column("name", Text, primary_key=True),
    Column("value", LargeBinary, nullable=False),
    sqlite_with_rowid=False,
    sqlite_strict=True,
)
"""Values that only the nodes use. No client can read them."""


def triggers(offset: int) -> dict[str, str]:
    """Return the name and the SQL text of each trigger.

    :param offset: see :mod:`service.store.index_offset`. It is a constant in the text, so that a
        write does not have to read it.
    """
    applied = f"NEW.modify_index - {offset:d}" if offset else "NEW.modify_index"
    return {
        name: f"CREATE TRIGGER {name} AFTER {change} ON kv BEGIN UPDATE meta"  # noqa: S608  # no user input
        f" SET applied_index = {applied}, kv_index = NEW.modify_index WHERE id = 1; END"
        for name, change in (("kv_insert", "INSERT"), ("kv_update", "UPDATE OF modify_index"))
    }


for _statement in triggers(0).values():
    event.listen(metadata, "after_create", DDL(_statement))  # type: ignore[no-untyped-call]  # DDL has no type hints

INTEGER_MODULUS = 1 << 64
INTEGER_SIGNED_MAX = (1 << 63) - 1


def to_signed(number: int) -> int:
    """Convert an unsigned 64-bit number into the signed number with the same bits, because SQLite
    has only signed numbers.
    """
    return number - INTEGER_MODULUS if number > INTEGER_SIGNED_MAX else number


def to_unsigned(number: int) -> int:
    """The inverse of :func:`to_signed`."""
    return number + INTEGER_MODULUS if number < 0 else number


def format_of(level: int) -> int:
    """The format number of a state file at a feature level."""
    return FORMAT_VERSION + level - FIRST


def level_of(version: int) -> int:
    """The inverse of :func:`format_of`."""
    return max(FIRST, version - FORMAT_VERSION + FIRST)


def check_version(path: str, application_id: int, version: int) -> None:
    """Refuse a file that is not a state of kvorum, or that has an unknown feature level.

    :raises StateUnreadable: when the file is refused. The message contains the path, the problem
        and a solution.
    """
    if application_id != APPLICATION_ID:
        raise StateUnreadable(
            f"{path} is not a state file of kvorum: its application id is {application_id:#x}, not"
            f" {APPLICATION_ID:#x}"
        )
    if level_of(version) > FEATURE_LEVEL:
        raise StateUnreadable(
            f"{path} needs level {level_of(version)}, but this version only knows levels up to"
            f" {FEATURE_LEVEL}; start the version that the other nodes use"
        )
    if version < 1:
        raise StateUnreadable(f"{path} is incomplete: its format version is {version}")
