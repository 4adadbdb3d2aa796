"""Declares the settings that a node passes to the Raft library."""

from dataclasses import dataclass
from typing import Any

from service.settings.declaring import KIB, MIB, declare


def _raft(
    default: int, unit: str, minimum: int, maximum: int, help: str, *, live: bool = False
) -> Any:
    return declare(default, help, unit=unit, range=(minimum, maximum), cluster=True, live=live)


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftSettings:
    """A part of :class:`service.settings.table.Settings`."""

    raft_tick_ms: int = _raft(
        20,
        "ms",
        1,
        1_000,
        "The interval between checks of the timers. The heartbeat interval and the"
        " election timeout must be multiples of it.",
    )
    raft_heartbeat_ms: int = _raft(
        100,
        "ms",
        5,
        10_000,
        "The interval between heartbeats of the leader; at most a third of the election timeout.",
        live=True,
    )
    raft_election_timeout_ms: int = _raft(
        500,
        "ms",
        20,
        60_000,
        "If there is no leader, a follower starts an election after one to two times this timeout.",
    )
    raft_lease_drift_percent: int = _raft(
        10,
        "percent",
        1,
        100,
        "How much the speed of clocks may differ. If they differ more, a default read at the leader"
        " could return an old value. 100 turns the lease off.",
    )
    raft_append_bytes_max: int = _raft(
        MIB,
        "bytes",
        1,
        64 * MIB,
        "The largest append message. A single entry is sent even if it is larger.",
        live=True,
    )
    raft_inflight_appends_max: int = _raft(
        64, "count", 1, 4_096, "The most unanswered appends for each follower.", live=True
    )
    raft_inflight_bytes_max: int = _raft(
        8 * MIB,
        "bytes",
        1,
        1_024 * MIB,
        "The largest size of all unanswered appends for each follower; at least"
        " `raft_append_bytes_max`.",
        live=True,
    )
    raft_proposal_bytes_max: int = _raft(MIB, "bytes", 1, 64 * MIB, "The largest proposal.")
    raft_uncommitted_bytes_max: int = _raft(
        64 * MIB,
        "bytes",
        1,
        4_096 * MIB,
        "The largest size of all uncommitted proposals of a leader. The leader rejects"
        " further ones.",
    )
    raft_apply_bytes_max: int = _raft(
        4 * MIB, "bytes", 1, 256 * MIB, "The largest batch for the state machine.", live=True
    )
    raft_snapshot_threshold_entries: int = _raft(
        16_384,
        "count",
        1,
        100_000_000,
        "The node compacts its log when it has this many entries.",
        live=True,
    )
    raft_snapshot_threshold_bytes: int = _raft(
        8 * MIB,
        "bytes",
        1,
        16_384 * MIB,
        "The node compacts its log when its entries have this size.",
        live=True,
    )
    raft_trailing_entries: int = _raft(
        4_096,
        "count",
        0,
        100_000_000,
        "The entries that remain in the log after a compaction; less than"
        " `raft_snapshot_threshold_entries`.",
        live=True,
    )
    raft_proposal_timeout_ms: int = _raft(
        7_000,
        "ms",
        10,
        600_000,
        "How long a write or a read waits for its result, including elections.",
        live=True,
    )
    raft_disk_stall_ms: int = _raft(
        5_000,
        "ms",
        100,
        600_000,
        "If the leader can't commit for this time, or its own disk delays writes for this time,"
        " another node becomes the leader.",
        live=True,
    )
    raft_forwarding: bool = declare(
        True,
        "Whether followers forward writes and consistent reads to the leader. Otherwise they reject"
        " them.",
        cluster=True,
        live=True,
    )
    raft_snapshot_chunk_bytes: int = _raft(
        MIB, "bytes", KIB, 16 * MIB, "The size of the pieces in which a snapshot is sent."
    )
