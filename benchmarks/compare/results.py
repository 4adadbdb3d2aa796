"""The stored results of a comparison, from which all tables and charts are generated."""

import statistics
from collections.abc import Sequence
from pathlib import Path

import msgspec

from benchmarks.compare.rows import ROWS, Result

ROUNDS_MIN = 9
"""The fewest rounds that we publish."""


class Measurement(msgspec.Struct, omit_defaults=True):
    """One workload's results. Every mapping is keyed by system name.

    :ivar medians: operations per second or milliseconds, depending on the workload.
    :ivar ratios: the median of how many times faster kvorum was in each round.
    :ivar ranges: the lowest and highest ratio of any round.
    :ivar p99_ms: the median of kvorum's p99 latency, for throughput workloads.
    :ivar errors: why a system has no result.
    """

    clients: int
    medians: dict[str, float] = {}
    ratios: dict[str, float] = {}
    ranges: dict[str, tuple[float, float]] = {}
    p99_ms: float | None = None
    errors: dict[str, str] = {}


class Failover(msgspec.Struct):
    """The effect of one leader crash on clients of the other nodes.

    :ivar gap_ms: the longest time without an acknowledged write.
    :ivar failed: the number of writes that got an error or no response.
    """

    gap_ms: float
    failed: int


class Run(msgspec.Struct, omit_defaults=True):
    """One invocation of ``compare``. A condition is None if it wasn't recorded.

    :ivar seconds: how long each system was under load in each round.
    :ivar variant: how the setup differed from the default, if it did.
    :ivar versions: each system's version or commit, with kvorum first.
    :ivar rows: keyed like :data:`ROWS`.
    :ivar memory_mib: a node's memory use, by system name and then by key count.
    :ivar failovers: the result of each leader kill, by system name.
    """

    machine: str
    sync_ms: float | None = None
    rounds: int | None = None
    seconds: float | None = None
    full_history: bool | None = None
    variant: str | None = None
    versions: dict[str, str] = {}
    rows: dict[str, Measurement] = {}
    memory_mib: dict[str, dict[int, float]] = {}
    failovers: dict[str, list[Failover]] = {}

    @property
    def commit(self) -> str:
        """The kvorum commit that was measured."""
        return self.versions["kvorum"]


def summarize(result: Result) -> Measurement:
    """Reduce a workload's samples to medians and ratios, omitting systems that failed."""
    summary = Measurement(result.row.connections, errors=result.void)
    for side in result.samples:
        if side in result.void:
            continue
        summary.medians[side] = round(result.median(side), 3)
        if side == "kvorum":
            if result.row.figure == "rate":
                summary.p99_ms = round(result.median(side, "p99"), 3)
        elif "kvorum" not in result.void:
            ratios = [round(ratio, 3) for ratio in result.ratios(side)]
            summary.ratios[side] = statistics.median(ratios)
            summary.ranges[side] = (min(ratios), max(ratios))
    return summary


def latest(runs: Sequence[Run]) -> dict[str, Measurement]:
    """Return each workload's result from the last run that has it, in :data:`ROWS` order."""
    merged = {name: row for run in runs for name, row in run.rows.items()}
    return {name: merged[name] for name in ROWS if name in merged}


def peers(runs: Sequence[Run]) -> dict[str, str]:
    """Map the name of each system other than kvorum to a label such as ``Consul 1.8.7``."""
    return {
        name: f"{name} {version}"
        for run in runs
        for name, version in run.versions.items()
        if name != "kvorum"
    }


def load(path: Path) -> list[Run]:
    """Read a results file. Raises ``OSError`` or ``msgspec.DecodeError``."""
    return msgspec.json.decode(path.read_bytes(), type=list[Run])


def save(path: Path, runs: Sequence[Run]) -> None:
    """Write a results file."""
    path.write_bytes(msgspec.json.format(msgspec.json.encode(runs)) + b"\n")
