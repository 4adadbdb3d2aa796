"""Names and encodes what a restore replicates in addition to keys, such as sessions and tokens.

Each record has a name. The restore stores the record in the table that declares a
:class:`service.store.tables.RecordKind` with this name.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from service.errors import CommandInvalid

if TYPE_CHECKING:  # web workers import this module, and must not load SQLAlchemy
    from service.store.tables import RecordKind

SESSION = "session"
TOMBSTONES = "tombstones"
AUTOPILOT = "autopilot"
ACL = "acl"
ACL_INDEXES = "acl-indexes"
NAMES = (SESSION, TOMBSTONES, AUTOPILOT, ACL, ACL_INDEXES)

Tombstones = list[tuple[bytes, int]]
"""Deleted keys, each with the index of its deletion."""
AclIndexes = dict[str, int]
"""The index of the last change of each kind of ACL record, and the index at which the ACL was
bootstrapped. Every archive with ACL records contains these indexes.
"""

MORE_OF_KEY = "more-of-key"
MORE_OF_RECORD = "more-of-record"
"""Records that continue the previous value or record."""


def encode(body: Any) -> bytes:
    """Encode the body of a record."""
    return msgspec.msgpack.encode(body)


def decode(kind: RecordKind, body: bytes) -> Any:
    """Decode the body of a record.

    :raises CommandInvalid: when the body is invalid.
    """
    try:
        return msgspec.msgpack.decode(body, type=kind.type)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise CommandInvalid(f"the record {kind.name!r} can't be decoded: {error}") from error
