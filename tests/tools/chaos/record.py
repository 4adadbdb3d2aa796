"""The data recorded during a chaos run, from which the report is built.

All times are in seconds since the clients started, on the host's monotonic clock.
"""

from dataclasses import dataclass, field
from enum import Enum


class Guarantee(Enum):
    """A guarantee that the test checks. The values appear in the report."""

    LINEARIZABLE = "Keys and transactions are linearizable."
    ONCE = "No acknowledged write is lost or applied twice."
    LOCKS = "A lock has one holder at a time."
    WATCH = "Watches never miss a change."
    HISTORY = "The history matches the acknowledged writes."
    EXPIRY = "Keys never expire early while clocks are accurate."
    SETTINGS = "Live settings are never invalid or partially updated."
    ROLLOUTS = "A rollout aborted in its canary phase writes no keys."
    TURNOVER = "A change stays on one canary until it has baked, even if instances leave."
    PROTECTION = "Direct writes never change a protected key."
    GATES = "A change is only promoted after its gate passes."
    SIDECARS = "Sidecars serve complete revisions and roll back after an abort."
    CACHED = "Cached reads are at least as fresh as the node that serves them."
    STALE = "Stale reads never report a fully replicated key as missing."
    LOGINS = "Login tokens work until logout or expiry, and never afterward."
    LIVENESS = "A running, connected majority commits writes, however slow its disks are."
    RECOVERY = "The cluster recovers from every fault automatically."
    EQUAL = "All nodes have identical state."


@dataclass(frozen=True)
class Step:
    """An operation shown as evidence for a violation.

    :ivar text: the request and result, such as ``PUT k/7 = 41 was acknowledged at index 90``.
    :ivar returned: when the response arrived, or None if it never did.
    :ivar node: the node that received the request, if known.
    """

    client: str
    text: str
    called: float
    returned: float | None
    node: str = ""


@dataclass(frozen=True)
class Violation:
    """A violation of a guarantee.

    :ivar at: when it occurred.
    :ivar sentence: a description of what went wrong.
    :ivar steps: the operations that demonstrate it.
    """

    promise: Guarantee
    at: float
    sentence: str
    steps: tuple[Step, ...] = ()


@dataclass
class Fault:
    """An injected fault. Faults in the same episode overlap.

    :ivar kind: the name used with ``--faults``, such as ``kill``.
    :ivar title: the label for this fault type, such as ``A node is killed``.
    :ivar sentence: a description, such as ``node2 (the leader) is killed``.
    :ivar nodes: the affected nodes.
    :ivar ended: when the fault was cleared, or None if the run ended first.
    :ivar recovered: when all nodes were ready voters again, or None if the run ended first.
    """

    kind: str
    title: str
    sentence: str
    nodes: list[str]
    episode: int
    began: float
    ended: float | None = None
    recovered: float | None = None


@dataclass
class Leadership:
    """A period when a node claimed to be the leader. Periods can overlap during a partition."""

    node: str
    term: int
    began: float
    ended: float


@dataclass(frozen=True)
class Second:
    """Statistics for the requests that finished in one second, excluding blocking queries.

    :ivar failed: per-node counts of requests that definitely had no effect.
    :ivar unknown: per-node counts of writes with an unknown outcome.
    :ivar write_ms: the median and p99 write latency, or None if no write completed.
    :ivar read_ms: the same for reads.
    """

    at: int
    reads: int
    writes: int
    failed: dict[str, int]
    unknown: dict[str, int]
    write_ms: tuple[float, float] | None
    read_ms: tuple[float, float] | None


@dataclass
class Record:
    """The complete results of a run.

    :ivar command: the command that reproduces the fault schedule.
    :ivar started: the wall-clock start time, in ISO 8601 format.
    :ivar version: the kvorum version and commit.
    :ivar machine: the CPU model and core count.
    :ivar planted: a description of the injected bug, if any.
    :ivar cut_short: why the run stopped early, if it did so without a violation.
    :ivar seconds: how long the clients ran.
    :ivar checked: operation counts by guarantee name. Each operation is only counted once.
    :ivar pauses: gaps of more than 0.1 seconds between acknowledged writes.
    :ivar steps: (time, message) progress updates from long-running faults.
    """

    seed: int
    nodes: list[str]
    command: str = ""
    started: str = ""
    version: str = ""
    machine: str = ""
    planted: str = ""
    cut_short: str = ""
    seconds: float = 0.0
    checked: dict[str, int] = field(default_factory=dict)
    violations: list[Violation] = field(default_factory=list)
    faults: list[Fault] = field(default_factory=list)
    leaders: list[Leadership] = field(default_factory=list)
    traffic: list[Second] = field(default_factory=list)
    pauses: list[tuple[float, float]] = field(default_factory=list)
    steps: list[tuple[float, str]] = field(default_factory=list)
