"""Table declarations for sessions, ACLs, idempotency keys, and internal values."""

from collections.abc import Iterator
from contextlib import contextmanager
from sqlite3 import Connection

import msgspec
from sqlalchemy import Column, Index, Integer, LargeBinary, Text, UniqueConstraint, text

from service.domain.acl.records import Record
from service.domain.entries import Session
from service.store.rows import (
    acl,
    evicted_requests,
    idempotency,
    sessions,
)
from service.store.tables import (
    OnRestore,
    RecordKind,
    Restore,
    RestoreEntry,
    StateTable,
    added_in,
    strict_table,
)

_CLEAR_ACL_INDEXES = "DELETE FROM table_indexes WHERE name = 'acl' OR name LIKE 'acl-%'"


def _restore_session(connection: Connection, entry: RestoreEntry, session: Session) -> None:
    """Insert a session from a backup and reset its TTL."""
    sessions.insert(connection, min(session.create_index, entry.index), session)
    sessions.renew(connection, entry.index, session.id)


SESSIONS = StateTable(
    strict_table(
        "sessions",
        Column("id", Text, primary_key=True),
        Column("name", LargeBinary, nullable=False),  # any text from the client, in UTF-8
        Column("node", Text, nullable=False),
        Column("lock_delay_ns", Integer, nullable=False),
        Column("behavior", Text, nullable=False),
        Column("ttl", Text, nullable=False),  # as the client sent it
        Column("ttl_ns", Integer, nullable=False),  # 0 if there is no TTL
        Column("checks", LargeBinary, nullable=False),  # msgpack: node checks, service checks
        Column("create_index", Integer, nullable=False),
        # The index of the last renewal, or of the creation.
        Column("renewed_index", Integer, nullable=False),
        sqlite_with_rowid=False,
    ),
    level=1,
    on_restore=OnRestore.EMPTY,
    position=7,
    records=[RecordKind("session", Session, _restore_session)],
)
SESSION_CREATORS = StateTable(
    strict_table(
        "session_creators",
        Column("id", Text, primary_key=True),
        Column("accessor", Text, nullable=False, index=True),
        Column("writable", LargeBinary, nullable=False),  # msgpack: keys and prefixes
        sqlite_with_rowid=False,
    ),
    level=6,
    on_restore=OnRestore.EMPTY,
    triggers={
        "session_ended": "AFTER DELETE ON sessions"
        " BEGIN DELETE FROM session_creators WHERE id = OLD.id; END"
    },
)
LOCK_DELAYS = StateTable(
    strict_table(
        "lock_delays",
        Column("key", LargeBinary, primary_key=True),
        Column("since_index", Integer, nullable=False),  # the index at which the lock was lost
        Column("duration_ns", Integer, nullable=False),
        sqlite_with_rowid=False,
    ),
    level=1,
    on_restore=OnRestore.EMPTY,
    position=8,
)


def _restore_acl(connection: Connection, entry: RestoreEntry, record: Record) -> None:
    created = min(record.create_index, entry.index)
    modified = min(record.modify_index, entry.index)
    acl.put(
        connection, msgspec.structs.replace(record, create_index=created, modify_index=modified)
    )


def _restore_acl_indexes(
    connection: Connection, entry: RestoreEntry, indexes: dict[str, int]
) -> None:
    """Restore the ACL indexes, advancing the main one so that workers drop cached permissions."""
    for name, index in (indexes | {acl.TABLE: entry.index}).items():
        acl.set_indexes(connection, min(index, entry.index), {name})


ACL_RECORDS = StateTable(
    strict_table(
        "acl_records",
        Column("id", Text, primary_key=True),  # starts with the kind
        Column("kind", Text, nullable=False),
        # A second unique key: the name of a policy or role, or the hash of a token's secret.
        Column("name", LargeBinary, nullable=False),
        Column("expires_ms", Integer, nullable=False),  # Unix time, rounded up; 0 for never
        Column("record", LargeBinary, nullable=False),  # service.domain.acl.records in msgpack
        UniqueConstraint("kind", "name"),
        sqlite_with_rowid=False,
    ),
    level=1,
    # Otherwise, restoring a backup that has no ACL records would lock every client out.
    on_restore=OnRestore.KEEP,
    position=13,
    records=[
        RecordKind("acl", Record, _restore_acl, clear="DELETE FROM acl_records"),
        RecordKind("acl-indexes", dict[str, int], _restore_acl_indexes, clear=_CLEAR_ACL_INDEXES),
    ],
)


@contextmanager
def _revoking_secrets(connection: Connection, restore: Restore) -> Iterator[None]:
    """Invalidate workers' cached login secrets on restore, even if the ACL records are kept."""
    had_secrets = connection.execute("SELECT 1 FROM token_secrets LIMIT 1").fetchall()
    yield
    if had_secrets:
        acl.set_indexes(connection, restore.index, {acl.TABLE})


TOKEN_SECRETS = StateTable(
    strict_table(
        "token_secrets",
        Column("hash", LargeBinary, primary_key=True),
        Column("token", Text, nullable=False),  # an ID in acl_records
        Column("expires_ms", Integer, nullable=False, index=True),  # Unix time
        # LogIn.sources, separated by spaces
        added_in(7, Column("sources", Text, nullable=False, server_default=text("''"))),
        Index("token_secrets_by_token", "token", "expires_ms"),
        sqlite_with_rowid=False,
    ),
    level=6,
    on_restore=OnRestore.EMPTY,
    triggers={
        "secrets_end_with_token": (
            "AFTER DELETE ON acl_records BEGIN DELETE FROM token_secrets WHERE token = OLD.id; END"
        )
    },
    around_restore=_revoking_secrets,
)
"""Login secrets. Each login adds one to its identity's token."""

IDENTITY_SUBJECTS = StateTable(
    strict_table(
        "identity_subjects",
        Column("token", Text, primary_key=True),  # an ID in acl_records
        Column("subject", Text, nullable=False),
        # When a rule or key change last revoked one of the identity's logins, in Unix time
        Column("revoked_ms", Integer, nullable=False),
        # The latest login's sources, which outlive it so that logging out can't evade a revocation
        added_in(8, Column("sources", Text, nullable=False, server_default=text("''"))),
        # Whether one of those sources has since been revoked
        added_in(8, Column("is_revoked", Integer, nullable=False, server_default=text("0"))),
        sqlite_with_rowid=False,
    ),
    level=7,
    on_restore=OnRestore.EMPTY,  # a restore ends all logins, and the next one adds the row again
    triggers={
        "subject_ends_with_token": (
            "AFTER DELETE ON acl_records BEGIN"
            " DELETE FROM identity_subjects WHERE token = OLD.id; END"
        )
    },
)

REQUESTS = StateTable(
    strict_table(
        "requests",
        Column("first_index", Integer, primary_key=True),  # the index of the entry that was applied
        Column("id", Text, nullable=False, unique=True),  # the idempotency key and its owner
        Column("digest", LargeBinary, nullable=False),  # the digest of the request
        Column("result", LargeBinary, nullable=False),  # encoded by service.domain.results
        Column("memo", LargeBinary, nullable=False),
        Column("end_bytes", Integer, nullable=False),  # the total size of all rows up to this one
    ),
    level=1,
    on_restore=OnRestore.KEEP,
    position=12,
    purge=idempotency.purge,
)

EVICTED_REQUESTS = StateTable(
    strict_table(
        evicted_requests.TABLE,
        Column("first_index", Integer, primary_key=True),
        Column("id", Text, nullable=False, index=True),
        Column("owner", Text, nullable=False, index=True),
    ),
    level=5,
    on_restore=OnRestore.KEEP,
)

INTERNAL_VALUES = StateTable(
    strict_table(
        "notes",
        Column("name", Text, primary_key=True),
        Column("value", LargeBinary, nullable=False),
        sqlite_with_rowid=False,
    ),
    level=2,
    on_restore=OnRestore.KEEP,
)
"""Values that only the nodes use. No client can read them."""


TABLES = [
    SESSIONS,
    SESSION_CREATORS,
    LOCK_DELAYS,
    REQUESTS,
    EVICTED_REQUESTS,
    ACL_RECORDS,
    TOKEN_SECRETS,
    IDENTITY_SUBJECTS,
    INTERNAL_VALUES,
]
