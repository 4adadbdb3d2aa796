"""Codec for keys, sessions, and other non-ACL records in a snapshot's ``state.bin``.

See :mod:`kvorum.snapshots.state_bin` for the format. Fields are written in alphabetical order to
match Consul's snapshots.
"""

from typing import Any

from kvorum.snapshots.msgpack import (
    FALSE,
    NIL,
    TRUE,
    flat_mapping,
    integer,
    mapping,
    sequence,
    text,
)
from kvorum.snapshots.state_bin import (
    ACL_MODE,
    AUTOPILOT,
    CLUSTER,
    INDEX,
    KEY,
    LEFT_OUT,
    LEVEL,
    SAVED_AT,
    SESSION,
    TABLE,
    TOMBSTONE,
    UNSIGNED_MAX,
    FieldReader,
    Record,
    TableChunk,
)
from service.domain.catalog.autopilot import AutopilotConfiguration
from service.domain.entries import Row, ServiceCheck, Session

KVS_INDEX = b"kvs"
SESSIONS_INDEX = b"sessions"
TOMBSTONES_INDEX = b"tombstones"
_DURATION_NS_MIN = -(2**63)  # Go's time.Duration is a signed 64-bit integer


def pack_record(type_code: int, **fields: object) -> bytes:
    """Encode a record as its type code followed by a map, preserving field order."""
    return bytes((type_code,)) + _pack(fields)


def _pack(value: Any) -> bytes:
    if value is None or isinstance(value, bool):
        return {None: NIL, False: FALSE, True: TRUE}[value]
    if isinstance(value, int):
        return integer(value)
    if isinstance(value, str):
        return text(value.encode("utf-8", "surrogateescape"))
    if isinstance(value, dict):
        return mapping([(name.encode(), _pack(item)) for name, item in value.items()])
    return text(value) if isinstance(value, bytes) else sequence([_pack(item) for item in value])


def pack_header(
    last_index: int,
    omitted_summary: str = "",
    level: int = 0,
    saved_at_ms: int = 0,
    *,
    cluster_id: str = "",
    acl_mode: str = "",
) -> bytes:
    """Encode a :class:`~kvorum.snapshots.state_bin.Header`.

    :param omitted_summary: describes the ACL records that the snapshot omits, if any.
    :param level: the feature level, or 0 for Consul's format.
    :param saved_at_ms: the Unix time in milliseconds. Only kvorum's format stores it.
    """
    texts = ((LEFT_OUT, omitted_summary), (CLUSTER, cluster_id), (ACL_MODE, acl_mode))
    extensions = [(name, text(value.encode())) for name, value in texts if value]
    if level:
        extensions += [(LEVEL, integer(level)), (SAVED_AT, integer(saved_at_ms))]
    return mapping([*extensions, (b"LastIndex", integer(last_index))])


def pack_table_chunk(chunk: TableChunk) -> bytes:
    """Encode a chunk of table rows. This record type is specific to kvorum's format."""
    return pack_record(
        TABLE, Count=chunk.count, Level=chunk.level, Rows=chunk.rows, Table=chunk.table
    )


def pack_key(row: Row, type_code: int = KEY) -> bytes:
    """Encode a key or a tombstone (the record of a deleted key). Both have the same fields.

    :param type_code: ``KEY`` or ``TOMBSTONE``.
    """
    # This runs for every key, so it avoids the slower pack_record().
    key, value, flags, lock_index, session, create_index, modify_index = row
    fields: dict[bytes, bytes | int | None] = {
        b"CreateIndex": create_index,
        b"Flags": flags,
        b"Key": key,
        b"LockIndex": lock_index,
        b"ModifyIndex": modify_index,
        b"Session": session.encode() if session else b"",
        b"Value": value or None,
    }
    return b"%c%b" % (type_code, flat_mapping(fields))


def pack_tombstone(key: bytes, index: int) -> bytes:
    """Encode the tombstone for a key that was deleted at ``index``."""
    row = Row(
        key, value=b"", flags=0, lock_index=0, session=None, create_index=0, modify_index=index
    )
    return pack_key(row, TOMBSTONE)


def pack_session(session: Session) -> bytes:
    checks = session.service_checks
    return pack_record(
        SESSION,
        Behavior=session.behavior,
        Checks=None,
        CreateIndex=session.create_index,
        ID=session.id,
        LockDelay=session.lock_delay_ns,
        ModifyIndex=session.modify_index,
        Name=session.name,
        Node=session.node,
        NodeChecks=session.node_checks,
        ServiceChecks=checks
        and [{"ID": check.id, "Namespace": check.namespace} for check in checks],
        TTL=session.ttl,
    )


def pack_autopilot(config: AutopilotConfiguration, create_index: int, modify_index: int) -> bytes:
    return pack_record(
        AUTOPILOT,
        CleanupDeadServers=config.cleanup_dead_servers,
        CreateIndex=create_index,
        DisableUpgradeMigration=config.disable_upgrade_migration,
        LastContactThreshold=config.last_contact_threshold_ns,
        MaxTrailingLogs=config.max_trailing_logs,
        MinQuorum=config.min_quorum,
        ModifyIndex=modify_index,
        RedundancyZoneTag=config.redundancy_zone_tag,
        ServerStabilizationTime=config.server_stabilization_time_ns,
        UpgradeVersionTag=config.upgrade_version_tag,
    )


def pack_index(name: bytes, index: int) -> bytes:
    """Encode a table's modify index."""
    return pack_record(INDEX, Key=name, Value=index)


def unpack_key(record: Record) -> Row:
    """Decode a key or a tombstone. A tombstone's ModifyIndex is its deletion index."""
    fields = FieldReader(record)
    return Row(
        fields.data(b"Key"),
        fields.data(b"Value"),
        fields.number(b"Flags", UNSIGNED_MAX),
        fields.number(b"LockIndex"),
        fields.text(b"Session") or None,
        fields.number(b"CreateIndex"),
        fields.number(b"ModifyIndex"),
    )


def unpack_session(record: Record) -> Session:
    """Decode a session, leaving the ``ttl`` string unparsed and ``ttl_ns`` at 0."""
    fields = FieldReader(record)
    checks = fields.records(b"ServiceChecks")
    return Session(
        id=fields.text(b"ID"),
        name=fields.text(b"Name"),
        node=fields.text(b"Node"),
        lock_delay_ns=fields.number(b"LockDelay", least=_DURATION_NS_MIN),
        behavior=fields.text(b"Behavior"),
        ttl=fields.text(b"TTL"),
        ttl_ns=0,
        node_checks=fields.texts(b"NodeChecks"),
        service_checks=(
            None
            if checks is None
            else [ServiceCheck(check.text(b"ID"), check.text(b"Namespace")) for check in checks]
        ),
        create_index=fields.number(b"CreateIndex"),
        modify_index=fields.number(b"ModifyIndex"),
    )


def unpack_autopilot(record: Record) -> tuple[AutopilotConfiguration, int, int]:
    """Decode the autopilot's configuration with its CreateIndex and ModifyIndex."""
    fields = FieldReader(record)
    config = AutopilotConfiguration(
        cleanup_dead_servers=fields.flag(b"CleanupDeadServers"),
        last_contact_threshold_ns=fields.number(b"LastContactThreshold", least=_DURATION_NS_MIN),
        max_trailing_logs=fields.number(b"MaxTrailingLogs", UNSIGNED_MAX),
        min_quorum=fields.number(b"MinQuorum", UNSIGNED_MAX),
        server_stabilization_time_ns=fields.number(
            b"ServerStabilizationTime", least=_DURATION_NS_MIN
        ),
        redundancy_zone_tag=fields.text(b"RedundancyZoneTag"),
        disable_upgrade_migration=fields.flag(b"DisableUpgradeMigration"),
        upgrade_version_tag=fields.text(b"UpgradeVersionTag"),
    )
    return config, fields.number(b"CreateIndex"), fields.number(b"ModifyIndex")


def unpack_index(record: Record) -> tuple[bytes, int]:
    """Decode an index record as (table name, modify index)."""
    fields = FieldReader(record)
    return fields.data(b"Key"), fields.number(b"Value")


def highest_index(record: Record) -> int:
    """Return the highest Raft index in a record."""
    names = (b"Value",) if record.number == INDEX else (b"CreateIndex", b"ModifyIndex")
    return max(map(FieldReader(record).number, names))
