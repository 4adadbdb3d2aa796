"""One fuzzer run: send requests during random faults, and then check that the cluster recovers."""

from collections import Counter
from contextlib import closing

from raft.errors import RaftError
from raft.testing.sim.trace import Trace, Violation
from tests.tools.fuzz_runtime.cluster import Cluster
from tests.tools.fuzz_runtime.faults import FAULTS
from tests.tools.fuzz_runtime.virtual_time import Scheduler, deterministic_runtime

FAULT_SECONDS = 12
RECOVERY_SECONDS = 10
FAULTS_PER_SECOND = 2
HEALS_PER_SECOND = 1.5


def run_seed(seed: int, trace: Trace | None = None) -> Counter[str]:
    """Run one cluster, and return its numbers of faults, reads, and writes.

    :raises Violation: if the cluster breaks a safety rule or doesn't recover.
    """
    scheduler = Scheduler(seed, trace or Trace())
    with deterministic_runtime(scheduler.random), closing(Cluster(scheduler)) as cluster:
        cluster.bootstrap()
        _inject_faults(cluster)
        _end_faults(cluster)
        _check_recovery(cluster)
    return cluster.checker.counts


def _inject_faults(cluster: Cluster) -> None:
    scheduler = cluster.scheduler
    random = scheduler.random
    cluster.network.loss_rate = random.choice((0, 0, 0.02))
    cluster.network.late_rate = random.choice((0, 0.1))
    # Some bugs only appear when one fault is frequent and another is absent (swarm testing).
    enabled_faults = random.sample(FAULTS, random.randint(2, 8))
    interval_seconds = random.choice((0.02, 0.05, 0.15))
    end = scheduler.now + FAULT_SECONDS
    while scheduler.now < end:
        scheduler.run(random.expovariate(1 / interval_seconds))
        if not cluster.drivers:
            continue
        cluster.write(cluster.any_running(), random.randint(1, 3), any_leader=scheduler.chance(0.9))
        cluster.read(cluster.any_running(), lease=scheduler.chance(0.8))
        if scheduler.chance(interval_seconds * HEALS_PER_SECOND):
            scheduler.record("", "heal")
            cluster.network.cuts.clear()
        if scheduler.chance(interval_seconds * FAULTS_PER_SECOND):
            fault = random.choice(enabled_faults)
            target = _choose_target(cluster)
            scheduler.record(target, "fault", fault.__name__)
            cluster.checker.counts["faults"] += 1
            fault(cluster, target)


def _choose_target(cluster: Cluster) -> str:
    leader = cluster.leader()
    if leader is not None and cluster.scheduler.chance(2 / 3):
        return leader.node.node_id
    return cluster.any_running()


def _end_faults(cluster: Cluster) -> None:
    cluster.scheduler.record("", "faults end")
    cluster.network.cuts.clear()
    cluster.network.loss_rate = cluster.network.late_rate = 0
    for driver in cluster.drivers.values():
        driver.loop.work_seconds = dict.fromkeys(driver.loop.work_seconds, 0.002)


def _check_recovery(cluster: Cluster) -> None:
    """Check that no write is left hanging, and that every voter accepts a new one."""
    scheduler = cluster.scheduler
    scheduler.run(RECOVERY_SECONDS)
    for write in cluster.writes:
        if write.outcome is None:
            raise Violation("one outcome", f"{write} never completed")
    scheduler.run_until(cluster.leader, "a leader is elected")
    writes = [cluster.write(name) for name in sorted(cluster.leader().node.configuration.voter_ids)]
    scheduler.run_until(lambda: all(write.outcome for write in writes), "the final writes complete")
    for write in writes:
        if isinstance(write.outcome, RaftError):
            raise Violation("liveness", f"{write} failed after the faults ended")
