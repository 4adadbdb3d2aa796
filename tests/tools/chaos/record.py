"""The facts of one run of `make chaos`, from which the report is made.

All times are seconds since the clients began, on the monotonic clock of this machine.
"""

from dataclasses import dataclass, field
from enum import Enum


class Promise(Enum):
    """What a run checks. Each value is a sentence for the report."""

    LINEARIZABLE = "Keys and transactions are linearizable."
    ONCE = "No acknowledged write is lost or applied twice."
    LOCKS = "A lock has one holder at a time."
    WATCH = "A watch has no gap."
    HISTORY = "The history matches the acknowledged writes."
    EXPIRY = "No key expires early while the clocks are right."
    SETTINGS = "Live settings are never invalid or half-changed."
    ROLLOUTS = "A rollout that was withdrawn while trying wrote no key."
    TURNOVER = "Only one running instance has a change until it has baked, even if instances leave."
    PROTECTION = "No plain write changes a protected key."
    GATES = "No change is written without its gate's pass."
    SIDECARS = "A sidecar serves whole revisions, and the old values after a withdrawal."
    CACHED = "A cached read is never older than its node's state or acknowledged writes."
    STALE = "A stale read never reports a key missing that every node had and nobody deleted."
    LOGINS = "The secret of a login works until its logout or expiry, and never afterwards."
    RECOVERY = "The cluster recovers from each fault by itself."
    EQUAL = "All nodes hold equal state."


@dataclass(frozen=True)
class Step:
    """One operation in the proof of a violation.

    :ivar text: the request and its result, such as ``PUT k/7 = 41 was acknowledged at index 90``.
    :ivar returned: None if no answer arrived.
    :ivar node: the node that got the request; empty if it is not known.
    """

    client: str
    text: str
    called: float
    returned: float | None
    node: str = ""


@dataclass(frozen=True)
class Violation:
    """A broken promise.

    :ivar at: when the cluster broke it.
    :ivar sentence: what went wrong, and why the steps prove it.
    :ivar steps: the few operations that prove it.
    """

    promise: Promise
    at: float
    sentence: str
    steps: tuple[Step, ...] = ()


@dataclass
class Fault:
    """One fault. The faults of an episode overlap in time.

    :ivar kind: the name for ``--faults``, such as ``kill``.
    :ivar title: the name of the kind in tables, such as ``A node is killed``.
    :ivar sentence: what happened, such as ``node2 (the leader) is killed``.
    :ivar nodes: the nodes that it hit.
    :ivar ended: when the cause was taken away; None if the run ended first.
    :ivar recovered: when all nodes were ready voters again; None if the run ended first.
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
    """A time in which a node called itself the leader. A cut-off node can overlap its successor."""

    node: str
    term: int
    began: float
    ended: float


@dataclass(frozen=True)
class Second:
    """The requests that ended in one second, without those that wait for a change on purpose.

    :ivar failed: for each node, the requests that certainly had no effect.
    :ivar unknown: for each node, the writes whose outcome is unknown.
    :ivar write_ms: the median and the 99th percentile of the answered writes; None without any.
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
    """Everything that the report shows.

    :ivar command: the command that repeats the schedule of faults.
    :ivar started: the time of day, in ISO 8601.
    :ivar version: the version and the commit of kvorum.
    :ivar machine: the processor and the number of its cores.
    :ivar planted: the description of the bug that was planted on purpose; else empty.
    :ivar cut_short: why the run ended early without a violation; else empty.
    :ivar seconds: how long the clients ran.
    :ivar checked: for the name of each promise, the operations that were checked. An operation
        counts for one promise only.
    :ivar pauses: each time of more than 0.1 s in which no node acknowledged a write.
    :ivar steps: the progress of long faults, as times and sentences.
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
