"""What many simulated schedules did together."""

from collections import Counter
from dataclasses import dataclass, field

from raft.testing.sim.world import Report


@dataclass(slots=True)
class Summary:
    """What many schedules did together."""

    schedules: int = 0
    steps: int = 0
    simulated_ms: int = 0
    committed: int = 0
    acknowledged: int = 0
    reads: int = 0
    digests: dict[int, str] = field(default_factory=dict)
    failures: dict[int, str] = field(default_factory=dict)
    rules: dict[int, str] = field(default_factory=dict)
    """By seed that failed: the rule."""
    cpu_s: float = 0.0
    counts: Counter[str] = field(default_factory=Counter)

    def add(self, report: Report) -> None:
        """Take one schedule in."""
        self.schedules += 1
        self.steps += report.steps
        self.simulated_ms += report.simulated_ms
        self.committed += report.committed
        self.acknowledged += report.acknowledged
        self.reads += report.reads
        self.counts.update(report.counts)
        self.digests[report.seed] = report.digest

    def merge(self, other: "Summary") -> None:
        """Take in what another process did."""
        self.schedules += other.schedules
        self.steps += other.steps
        self.simulated_ms += other.simulated_ms
        self.committed += other.committed
        self.acknowledged += other.acknowledged
        self.reads += other.reads
        self.digests.update(other.digests)
        self.failures.update(other.failures)
        self.rules.update(other.rules)
        self.cpu_s += other.cpu_s
        self.counts.update(other.counts)

    def text(self, elapsed_s: float) -> str:
        """A table for people."""
        width = max((len(name) for name in self.counts), default=0)
        lines = [f"  {name:<{width}}  {count:>10,}" for name, count in sorted(self.counts.items())]
        total = (
            f"{self.schedules:,} schedules, {len(self.failures)} failed, in {elapsed_s:.1f} s"
            f" ({self.schedules / elapsed_s:.1f}/s); {self.simulated_ms / 3_600_000:.1f} simulated"
            f" hours, {self.steps:,} steps, {self.committed:,} entries committed,"
            f" {self.acknowledged:,} commands acknowledged, {self.reads:,} linearizable reads"
        )
        return "\n".join([*lines, total])
