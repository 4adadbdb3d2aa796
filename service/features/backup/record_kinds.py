"""Restores sessions, tombstones, the ACL and the autopilot's configuration from an archive. During
a restore, the encoded records are first stored in a separate table. At the end of the restore, they
replace the existing records.

The name of a record determines the table to which the record belongs. A restore does not change any
other table: as in Consul, events are not part of a snapshot, and the list of servers belongs to
this cluster. The ACL is replaced only if the archive contains an ACL. If an archive without an ACL
removed the existing tokens, no client would have a valid token after the restore.
"""

from collections.abc import Callable, Collection
from sqlite3 import Connection
from typing import Any, NamedTuple

import msgspec

from service.domain.acl.records import Record
from service.domain.autopilot import AutopilotConfiguration, Stored
from service.domain.entries import Session
from service.errors import CommandInvalid
from service.features.catalog import autopilot_rows
from service.store.rows import acl as acl_rows
from service.store.rows import sessions as session_rows

SESSION, TOMBSTONES, AUTOPILOT = "session", "tombstones", "autopilot"
ACL, ACL_INDEXES = "acl", "acl-indexes"

Tombstones = list[tuple[bytes, int]]
"""Deleted keys, each with the index of its deletion."""
Autopilot = tuple[AutopilotConfiguration, int, int]
"""The configuration with its CreateIndex and ModifyIndex."""
AclIndexes = dict[str, int]
"""The index of the last change of each kind of ACL record, and the index at which the ACL was
bootstrapped. Every archive with ACL records contains these indexes.
"""


class Now(NamedTuple):
    """The log entry that completes a restore.

    :param index: the data index of the entry. It is normally above all indexes in the archive. If
        the command has not announced a higher index, such an index is reduced to this one, because
        later writes must get higher indexes than the restored records.
    :param stamp_ms: the time at which the leader appended the entry, in milliseconds since 1970.
    """

    index: int  # type: ignore[assignment]  # hides tuple.index, which is not needed
    stamp_ms: int


class Kind(NamedTuple):
    """Describes how all records with the same name are restored.

    :ivar type: the type of the decoded record.
    :ivar clear: the SQL statement that removes the existing records from the state.
    :ivar optional: If True, and the archive contains no records with this name, the existing
        records stay.
    """

    type: Any
    clear: str
    put: Callable[[Connection, Now, Any], None]
    optional: bool = False


def encode(body: Any) -> bytes:
    """Encode the body of a record."""
    return msgspec.msgpack.encode(body)


def put(connection: Connection, now: Now, name: str, body: bytes) -> None:
    """Decode a stored record, and write it into the state.

    :raises CommandInvalid: when the record is invalid.
    """
    if name not in KINDS:
        raise CommandInvalid(f"an archive can't have a record with the name {name!r}")
    kind = KINDS[name]
    try:
        found = msgspec.msgpack.decode(body, type=kind.type)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise CommandInvalid(f"the record {name!r} can't be decoded: {error}") from error
    kind.put(connection, now, found)


def clear(connection: Connection, names: Collection[str]) -> None:
    """Remove the existing records that the restore will replace.

    :param names: the names of the records in the archive.
    """
    for name, kind in KINDS.items():
        if name in names or not kind.optional:
            connection.execute(kind.clear)


def _put_session(connection: Connection, now: Now, session: Session) -> None:
    """Restore a session. Its TTL begins again."""
    session_rows.insert(connection, min(session.create_index, now.index), session)
    session_rows.renew(connection, now.index, session.id)


def _put_tombstones(connection: Connection, now: Now, tombstones: Tombstones) -> None:
    rows = [(key, min(index, now.index), now.stamp_ms) for key, index in tombstones]
    connection.executemany("INSERT OR REPLACE INTO tombstones VALUES (?, ?, ?)", rows)


def _put_autopilot(connection: Connection, now: Now, found: Autopilot) -> None:
    configuration, created, modified = found
    autopilot_rows.put(
        connection, Stored(configuration, min(created, now.index), min(modified, now.index))
    )


def _put_acl(connection: Connection, now: Now, record: Record) -> None:
    created, modified = min(record.create_index, now.index), min(record.modify_index, now.index)
    acl_rows.put(
        connection, msgspec.structs.replace(record, create_index=created, modify_index=modified)
    )


def _put_acl_indexes(connection: Connection, now: Now, indexes: AclIndexes) -> None:
    """Restore the indexes of the ACL. The restore counts as the last change of the ACL, so that the
    workers discard their cached permissions.
    """
    for name, index in (indexes | {acl_rows.TABLE: now.index}).items():
        acl_rows.move_indexes(connection, min(index, now.index), {name})


KINDS = {
    SESSION: Kind(Session, "DELETE FROM sessions", _put_session),
    TOMBSTONES: Kind(Tombstones, "DELETE FROM tombstones", _put_tombstones),
    AUTOPILOT: Kind(Autopilot, "DELETE FROM autopilot", _put_autopilot),
    ACL: Kind(Record, "DELETE FROM acl_records", _put_acl, optional=True),
    ACL_INDEXES: Kind(AclIndexes, acl_rows.CLEAR_INDEXES, _put_acl_indexes, optional=True),
}
