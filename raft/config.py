"""All settings of the library.

:data:`SETTINGS` lists the name, unit, default, range and trade-off of each setting.
:class:`RaftConfig` holds the values. Its constructor checks all values, and reports all problems in
one error. The core counts time in ticks, so properties convert durations into ticks.
"""

from dataclasses import dataclass, fields
from typing import NamedTuple

from raft.errors import ConfigInvalid

KIB = 1024
MIB = 1024 * KIB


class Setting(NamedTuple):
    """A setting. ``minimum`` and ``maximum`` are inclusive."""

    name: str
    unit: str
    default: int
    minimum: int
    maximum: int
    rule: str
    help: str


SETTINGS: tuple[Setting, ...] = (
    Setting(
        "tick_ms",
        "ms",
        20,
        1,
        1_000,
        "divides heartbeat_ms and election_timeout_ms",
        "The interval between checks of the timers.",
    ),
    Setting(
        "heartbeat_ms",
        "ms",
        100,
        5,
        10_000,
        "at most a third of election_timeout_ms",
        "The interval between heartbeats of the leader.",
    ),
    Setting(
        "election_timeout_ms",
        "ms",
        500,
        20,
        60_000,
        "at least three times heartbeat_ms",
        "Without a leader, a follower starts an election after one to two times this value. Longer"
        " times tolerate slower networks.",
    ),
    Setting(
        "lease_drift_percent",
        "percent",
        10,
        1,
        100,
        "",
        "How much slower a leader's clock may run than a follower's. The lease is reduced by it. If"
        " clocks differ more, a read that relies on the lease could return an old value. 100 turns"
        " the lease off.",
    ),
    Setting(
        "append_bytes_max",
        "bytes",
        MIB,
        1,
        64 * MIB,
        "",
        "The largest size of an append message. A message with only one entry may be larger.",
    ),
    Setting(
        "inflight_appends_max",
        "count",
        64,
        1,
        4_096,
        "",
        "The largest number of unanswered appends for each follower. A higher number hides latency."
        " A lower number limits the cost of a lost append.",
    ),
    Setting(
        "inflight_bytes_max",
        "bytes",
        8 * MIB,
        1,
        1_024 * MIB,
        "at least append_bytes_max",
        "The largest size of all unanswered appends for each follower.",
    ),
    Setting(
        "proposal_bytes_max",
        "bytes",
        MIB,
        1,
        64 * MIB,
        "at most uncommitted_bytes_max",
        "The largest proposal.",
    ),
    Setting(
        "uncommitted_bytes_max",
        "bytes",
        64 * MIB,
        1,
        4_096 * MIB,
        "",
        "A leader refuses new proposals if all uncommitted ones together would exceed this size.",
    ),
    Setting(
        "apply_bytes_max",
        "bytes",
        4 * MIB,
        1,
        256 * MIB,
        "",
        "The largest batch for the state machine.",
    ),
    Setting(
        "snapshot_threshold_entries",
        "count",
        16_384,
        1,
        100_000_000,
        "above trailing_entries",
        "The node compacts its log when it has this many entries.",
    ),
    Setting(
        "snapshot_threshold_bytes",
        "bytes",
        32 * MIB,
        1,
        16_384 * MIB,
        "",
        "The node compacts its log when its entries have this size.",
    ),
    Setting(
        "trailing_entries",
        "count",
        4_096,
        0,
        100_000_000,
        "below snapshot_threshold_entries",
        "The entries that remain after a compaction, so that a follower that is a little behind"
        " needs no snapshot.",
    ),
    Setting(
        "proposal_timeout_ms",
        "ms",
        7_000,
        10,
        600_000,
        "at least election_timeout_ms",
        "How long a proposal or a read waits for its result, including elections.",
    ),
    Setting(
        "disk_stall_ms",
        "ms",
        5_000,
        100,
        600_000,
        "",
        "A leader gives way if its slow disk delays committed entries for this time, or if no"
        " quorum stores any entry for this time. At least two election timeouts apply.",
    ),
    Setting(
        "forwarding",
        "switch",
        1,
        0,
        1,
        "",
        "Whether followers forward proposals and reads to the leader. With 0 they refuse them and"
        " name the leader.",
    ),
    Setting(
        "snapshot_chunk_bytes",
        "bytes",
        MIB,
        KIB,
        16 * MIB,
        "",
        "The size of the pieces in which a snapshot is sent.",
    ),
)

RELOADABLE = frozenset(
    {
        "heartbeat_ms",
        "append_bytes_max",
        "inflight_appends_max",
        "inflight_bytes_max",
        "apply_bytes_max",
        "snapshot_threshold_entries",
        "snapshot_threshold_bytes",
        "trailing_entries",
        "proposal_timeout_ms",
        "disk_stall_ms",
        "forwarding",
    }
)
"""The settings that can change while a node runs. Every other setting needs a restart, for one of
three reasons: times are counted in ticks of a fixed length, the leases of other nodes rely on the
election timeout and the drift, or the transport's buffers have a fixed size.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftConfig:
    """The settings of a node. :data:`SETTINGS` has the units and meanings.

    :raises ConfigInvalid: when a value is out of range, or when values contradict each other. The
        error lists all problems.
    """

    tick_ms: int = 20
    heartbeat_ms: int = 100
    election_timeout_ms: int = 500
    lease_drift_percent: int = 10
    append_bytes_max: int = MIB
    inflight_appends_max: int = 64
    inflight_bytes_max: int = 8 * MIB
    proposal_bytes_max: int = MIB
    uncommitted_bytes_max: int = 64 * MIB
    apply_bytes_max: int = 4 * MIB
    snapshot_threshold_entries: int = 16_384
    snapshot_threshold_bytes: int = 32 * MIB
    trailing_entries: int = 4_096
    proposal_timeout_ms: int = 7_000
    disk_stall_ms: int = 5_000
    forwarding: int = 1
    snapshot_chunk_bytes: int = MIB

    def __post_init__(self) -> None:
        problems = (*self._out_of_range(), *self._broken_rules())
        if problems:
            raise ConfigInvalid(problems)

    @property
    def heartbeat_ticks(self) -> int:
        """The heartbeat interval in ticks."""
        return self.heartbeat_ms // self.tick_ms

    @property
    def election_ticks(self) -> int:
        """The base election timeout in ticks. Each actual timeout is random, from one to two times
        this value.
        """
        return self.election_timeout_ms // self.tick_ms

    @property
    def stall_ticks(self) -> int:
        """How long a leader may be unable to finish entries, in ticks."""
        return max(self.disk_stall_ms // self.tick_ms, 2 * self.election_ticks)

    @property
    def lease_ns(self) -> int:
        """The length of the leader's lease in nanoseconds, counted from the time when the leader
        sends a round of heartbeats. The leader has this lease once a quorum has answered the round.

        A follower that receives a heartbeat votes for no other node during the next
        ``election_ticks``. The lease must end before these ticks are over, so it is shorter. Two
        ticks are subtracted, because a heartbeat can arrive in the middle of a tick.
        ``lease_drift_percent`` is also subtracted, because the follower's clock may run faster than
        the leader's clock.
        """
        return (
            max(0, self.election_ticks - 2)
            * self.tick_ms
            * 10_000
            * (100 - self.lease_drift_percent)
        )

    def changed_to(self, other: "RaftConfig") -> tuple[str, ...]:
        """The names of the settings that have a different value in ``other``.

        :raises ConfigInvalid: when a changed setting needs a restart of the node. The error lists
            all such settings.
        """
        names = tuple(
            setting.name
            for setting in SETTINGS
            if getattr(self, setting.name) != getattr(other, setting.name)
        )
        problems = [
            f"{name} can't change from {getattr(self, name)} to {getattr(other, name)} while the"
            " node runs; it needs a restart"
            for name in names
            if name not in RELOADABLE
        ]
        if "append_bytes_max" in names and other.append_bytes_max > max(
            self.append_bytes_max, self.uncommitted_bytes_max
        ):
            problems.append(
                f"append_bytes_max {other.append_bytes_max} can't rise above uncommitted_bytes_max"
                f" {self.uncommitted_bytes_max} while the node runs; the change needs a restart"
            )
        if problems:
            raise ConfigInvalid(tuple(problems))
        return names

    def _out_of_range(self) -> tuple[str, ...]:
        problems = []
        for setting in SETTINGS:
            value = getattr(self, setting.name)
            if not isinstance(value, int) or isinstance(value, bool):
                problems.append(
                    f"{setting.name} is {value!r}; it must be a whole number ({setting.unit})"
                )
            elif not setting.minimum <= value <= setting.maximum:
                problems.append(
                    f"{setting.name} is {value}; it must be from {setting.minimum} to"
                    f" {setting.maximum} ({setting.unit})"
                )
        return tuple(problems)

    def _broken_rules(self) -> tuple[str, ...]:
        if (
            any(not isinstance(getattr(self, field.name), int) for field in fields(self))
            or self.tick_ms < 1
        ):
            return ()
        rules = (
            (
                self.heartbeat_ms % self.tick_ms == 0,
                f"tick_ms {self.tick_ms} must divide heartbeat_ms {self.heartbeat_ms}",
            ),
            (
                self.election_timeout_ms % self.tick_ms == 0,
                (
                    f"tick_ms {self.tick_ms} must divide election_timeout_ms"
                    f" {self.election_timeout_ms}"
                ),
            ),
            (
                3 * self.heartbeat_ms <= self.election_timeout_ms,
                (
                    f"election_timeout_ms {self.election_timeout_ms} must be at least three times"
                    f" heartbeat_ms {self.heartbeat_ms}"
                ),
            ),
            (
                self.inflight_bytes_max >= self.append_bytes_max,
                (
                    f"inflight_bytes_max {self.inflight_bytes_max} must be at least"
                    f" append_bytes_max {self.append_bytes_max}"
                ),
            ),
            (
                self.proposal_bytes_max <= self.uncommitted_bytes_max,
                (
                    f"proposal_bytes_max {self.proposal_bytes_max} must be at most"
                    f" uncommitted_bytes_max {self.uncommitted_bytes_max}"
                ),
            ),
            (
                self.trailing_entries < self.snapshot_threshold_entries,
                (
                    f"trailing_entries {self.trailing_entries} must be below"
                    f" snapshot_threshold_entries {self.snapshot_threshold_entries}"
                ),
            ),
            (
                self.proposal_timeout_ms >= self.election_timeout_ms,
                (
                    f"proposal_timeout_ms {self.proposal_timeout_ms} must be at least"
                    f" election_timeout_ms {self.election_timeout_ms}"
                ),
            ),
        )
        return tuple(problem for holds, problem in rules if not holds)
