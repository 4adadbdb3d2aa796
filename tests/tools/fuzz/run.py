"""Generates batches from a seed and sends them to test clusters."""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from random import Random
from time import monotonic
from typing import NamedTuple

from tests.tools.fuzz import archives, commands, peers, web
from tests.tools.fuzz.checker import InvariantViolation
from tests.tools.fuzz.cluster import FuzzCluster
from tests.tools.fuzz.growth import Looks, grown, look
from tests.tools.fuzz.inputs import ARCHIVE, COMMAND, HTTP, PEER, Input, SavedFailure
from tests.tools.fuzz.minimize import Reproducer, smallest
from tests.tools.fuzz.sender import BatchResult
from tests.tools.fuzz.values import weighted

BATCH = 5_000
RESTART_EVERY = 20
"""The number of batches between cluster restarts. The last batch is also followed by one."""
MIXES = (
    {HTTP: 3, COMMAND: 4, PEER: 3},
    {HTTP: 3, COMMAND: 4, PEER: 3},
    {HTTP: 3, COMMAND: 4, PEER: 3},
    {HTTP: 3, ARCHIVE: 1, PEER: 3},
)
"""The input mixes that batches cycle through. Raw commands would interrupt most restores."""


class Plan(NamedTuple):
    """The parameters for a fuzzing run.

    :param first: the first batch number. Batches can be sent independently.
    :param kinds: the kinds of input to send.
    :param out: where to save failing inputs.
    """

    seed: int
    inputs: int
    first: int
    kinds: tuple[str, ...]
    out: Path

    @property
    def batch_size(self) -> int:
        """The number of inputs in a batch. Even a short run has one batch for each cluster."""
        return max(1, min(BATCH, self.inputs // 2))


def batch(plan: Plan, number: int, size: int) -> list[Input]:
    """Generate a batch's inputs deterministically."""
    rng = Random(f"{plan.seed}:{number}")
    makers = {
        HTTP: web.Web(rng.getrandbits(64)).make,
        ARCHIVE: archives.make,
        COMMAND: commands.make,
        PEER: peers.make,
    }
    mix = MIXES[number % len(MIXES)]
    kinds = [kind for kind in mix if kind in plan.kinds] or plan.kinds
    choices = [(mix.get(kind, 1), makers[kind]) for kind in kinds]
    found: list[Input] = []
    while len(found) < size:
        found += weighted(rng, choices)(rng)
    return found[:size]


def run(plan: Plan) -> str:
    """Send all planned batches, with ACLs enabled for the second half.

    :returns: a description of what failed, or empty on success.
    """
    print(f"seed {plan.seed}", flush=True)
    report = Report(plan.batch_size)
    half = -(-plan.inputs // (2 * plan.batch_size))
    middle = plan.first + half
    wrong = _live(plan, range(plan.first, middle), report, acl=False)
    wrong = wrong or _live(plan, range(middle, middle + half), report, acl=True)
    report.show()
    return wrong or ("faults that stopped no node" if report.noted else "")


class Report:
    """The accumulated results of a run.

    :ivar noted: nonfatal errors, each with an example.
    """

    def __init__(self, batch_size: int) -> None:
        self._batch_size = batch_size
        self.noted: dict[str, str] = {}
        self._sent = 0
        self._answers: Counter[tuple[str, int]] = Counter()
        self._began = monotonic()

    def add(self, number: int, came: BatchResult, taken: Looks) -> None:
        """Record a finished batch.

        :param taken: each process's current resource usage.
        """
        self._sent += self._batch_size
        self._answers += came.answers
        for told, input_ in came.noted.items():
            self.noted.setdefault(told, f"{input_}"[:1_000])
        rate = self._sent / (monotonic() - self._began)
        most = max((usage.bytes >> 20, name) for name, usage in taken.items()) if taken else "?"
        print(
            f"{self._sent} inputs, {rate:.0f} a second; batch {number} is done; MiB: {most}",
            flush=True,
        )

    def show(self) -> None:
        """Print the response counts and nonfatal errors."""
        for (kind, status), times in sorted(self._answers.items()):
            print(f"{times:>9} {kind} answered {status or 'by nothing'}")
        for told, example in self.noted.items():
            print(f"NOTED: {told}\n    {example}")


def _live(plan: Plan, numbers: range, report: Report, *, acl: bool) -> str:
    """Send batches to one cluster.

    :returns: a description of what failed, or empty on success.
    """
    looks: list[Looks] = []
    with FuzzCluster(acl=acl) as field:
        for number in numbers:
            inputs = batch(plan, number, plan.batch_size)
            restarts = number == numbers[-1] or number % RESTART_EVERY == RESTART_EVERY - 1
            try:
                came = field.take(inputs)
                looks.append(look(field.cluster))
                if restarts:
                    if more := grown(looks):
                        return f"seed {plan.seed}, up to batch {number}: it takes more: {more}"
                    looks.clear()
                    field.restart(kill=number % 2 == 0)
            except InvariantViolation as wrong:
                field.cluster.stop_all()
                told = f"seed {plan.seed}, batch {number}, the first was {numbers[0]}: {wrong}"
                print(told, flush=True)
                trials = Reproducer(acl=acl, restarts=restarts)
                found = smallest(list(field.sender.latest), inputs, trials)
                return _keep(
                    plan.out / f"fuzz-{plan.seed}-{number}.json", SavedFailure(told, acl, found)
                )
            report.add(number, came, looks[-1] if looks else {})
        report.noted |= field.judge.noted
    return ""


def _keep(path: Path, kept: SavedFailure) -> str:
    """Save failing inputs, and return a message that explains how to reproduce the failure."""
    kept.write(path)
    return (
        f"{kept.told}\n{len(kept.inputs)} do it: python -m tests.tools fuzz-cluster --replay {path}"
    )


def replay(kept: SavedFailure) -> str:
    """Send saved inputs to a new cluster, then restart it.

    :returns: a description of what failed, or empty on success.
    """
    with FuzzCluster(acl=kept.acl) as field:
        try:
            noted: Sequence[str] = list(field.take(kept.inputs).noted)
            field.restart(kill=False)
        except InvariantViolation as wrong:
            return str(wrong)
        return "\n".join([*noted, *field.judge.noted.values()])
