"""The short form of ``rollout_faults``: the failures of a rollout that need real processes.

The cluster notices a crash only after 30 s, so all cases run at the same time.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.cluster import running, wait_until
from tests.support.live_shop import MANAGEMENT
from tests.tools.faults.rollout_faults import SETTINGS, Shop, try_bad, violations

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.timeout(400)]


def test_rollouts_outlive_their_leader(tmp_path: Path) -> None:
    """A good rollout ends as done, and one whose worker crashes again and again is withdrawn. Under
    the next leader, a check that hangs and a clean stop withdraw a rollout, and a change that fails
    only on the whole fleet is reverted.
    """
    with (
        running(tmp_path, settings=SETTINGS) as cluster,
        ExitStack() as stack,
        ThreadPoolExecutor() as pool,
    ):
        cluster.token = MANAGEMENT
        good, looping, bad = (Shop(cluster, stack, size, "library") for size in (2, 1, 3))
        crashes, succeeds = looping.begin("crash-loop"), good.begin("none")
        wait_until(lambda: any(e.number for e in good.fleet.events()), "the trial begins")
        leader = cluster.leader()
        leader.kill()
        leader.start()
        cluster.wait_ready()
        work = pool.submit(try_bad, bad, ["hang", "fleet"])

        good.finish(succeeds)
        good.settle()
        assert succeeds.shown["State"] == "done", succeeds.shown
        stops = good.begin("stopped", bake_seconds=600)
        wait_until(lambda: any(e.number == 2 for e in good.fleet.events()), "the trial begins")
        good.fleet.tell("stop", *stops.shown["Instances"])
        good.finish(stops)
        good.settle()

        looping.finish(crashes)
        looping.settle()
        work.result()
        assert crashes.shown["Failed"] == looping.fleet.names
        assert [text for shop in (good, looping, bad) for text in violations(shop)] == []
