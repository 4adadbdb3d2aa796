"""Runs the ``make chaos`` workloads against a local cluster."""

import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from tests.support.cluster import Cluster
from tests.support.polling import wait_until
from tests.tools.chaos.record import Guarantee
from tests.tools.chaos.run import Run, Workload


@contextmanager
def running_workloads(
    cluster: Cluster, *kinds: Callable[[Run], Workload], seed: int = 0
) -> Iterator[Run]:
    """Run workloads against the current nodes during the block, then assert no violations.

    :param seed: the random seed, or 0 to generate one.
    """
    run = Run({node.name: node.url for node in cluster.nodes}, seed or random.getrandbits(32))
    with run.working(kinds):
        yield run
    assert not run.record.violations, f"seed {run.record.seed}: {run.record.violations}"


def await_checks(run: Run, promise: Guarantee, count: int) -> None:
    """Wait until ``count`` more operations have been checked, or the run fails."""
    goal = run.record.checked.get(promise.name, 0) + count
    wait_until(
        lambda: run.troubled.is_set() or run.record.checked.get(promise.name, 0) >= goal,
        f"{count} more operations are checked for {promise.name}",
    )
