"""The faults that the fuzzer injects. Each takes the cluster and the name of a running node."""

from dataclasses import replace
from string import ascii_lowercase

from raft.core.membership import AddLearner, JointChange, Remove
from raft.core.model import Member
from raft.runtime.callbacks import ignore
from tests.tools.fuzz_runtime.cluster import Cluster
from tests.tools.fuzz_runtime.network import Outage

HOSTS_MAX = 9


def kill(cluster: Cluster, name: str) -> None:
    """Crash the process, so that its peers' connections are reset."""
    _crash_and_restart(cluster, name, Outage.REFUSED)


def cut_power(cluster: Cluster, name: str) -> None:
    """Crash the machine, so that its peers only notice through timeouts."""
    _crash_and_restart(cluster, name, Outage.SILENT)


def _crash_and_restart(cluster: Cluster, name: str, outage: Outage) -> None:
    cluster.crash(name, outage)
    scheduler = cluster.scheduler
    scheduler.at(scheduler.now + scheduler.random.choice((0.01, 0.3, 1.5)), cluster.start, name)


def isolate(cluster: Cluster, name: str) -> None:
    """Refuse all of the node's connections, so that it seems dead while it keeps running."""
    for other in cluster.hosts:
        if other != name:
            cluster.network.cut(name, other, Outage.REFUSED)


def partition(cluster: Cluster, name: str) -> None:
    """Silently separate the node, and possibly a second one, from the rest."""
    group = (name, cluster.any_running())
    for other in cluster.hosts:
        if other not in group:
            for member in group:
                cluster.network.cut(member, other, Outage.SILENT)


def cut_link(cluster: Cluster, name: str) -> None:
    """Refuse connections between the node and one peer."""
    peers = [other for other in cluster.hosts if other != name]
    cluster.network.cut(name, cluster.scheduler.random.choice(peers), Outage.REFUSED)


def block_incoming(cluster: Cluster, name: str) -> None:
    """Let the node send messages, but not receive any."""
    for other in cluster.drivers:
        cluster.network.cuts[other, name] = Outage.REFUSED


def report_dead(cluster: Cluster, name: str) -> None:
    """Give the other nodes a false hint that the node has crashed."""
    for other, driver in cluster.drivers.items():
        if other != name:
            driver.loop.call_soon(driver.dial_failed, name)


def pause(cluster: Cluster, name: str) -> None:
    """Suspend the process."""
    cluster.drivers[name].loop.pause(cluster.scheduler.random.choice((0.1, 0.3, 0.45, 1.5)))


def change_thread_speed(cluster: Cluster, name: str) -> None:
    """Slow down the disk or the state machine, or let it recover."""
    choice = cluster.scheduler.random.choice
    work_seconds = cluster.drivers[name].loop.work_seconds
    work_seconds[choice(list(work_seconds))] = choice((0.002, 0.002, 0.05, 0.4))


def transfer_leadership(cluster: Cluster, name: str) -> None:
    """Ask the node to transfer leadership, whether or not it's the leader."""
    driver = cluster.drivers[name]
    driver.loop.call_soon(driver.requests.transfer, cluster.any_running(), ignore)


def reload_settings(cluster: Cluster, name: str) -> None:
    """Change the heartbeat interval."""
    driver = cluster.drivers[name]
    config = driver.node.config
    heartbeat_ms = cluster.scheduler.random.choice((config.tick_ms, 100))
    driver.loop.call_soon(driver.reconfigure, replace(config, heartbeat_ms=heartbeat_ms))


def change_membership(cluster: Cluster, _name: str) -> None:
    """Ask the leader to remove, add, or replace voters."""
    if (leader := cluster.leader()) is None:
        return
    random = cluster.scheduler.random
    voters = sorted(leader.node.configuration.voter_ids)
    if len(voters) > 3 and cluster.scheduler.chance(0.6):
        removed = random.sample(voters, random.randint(1, 2))
        change = JointChange(tuple(Remove(voter) for voter in removed))
    elif len(cluster.hosts) < HOSTS_MAX:
        added = ascii_lowercase[len(cluster.hosts)]
        cluster.add_host(added)
        cluster.start(added)
        replaces = random.choice(voters) if cluster.scheduler.chance(0.5) else None
        change = AddLearner(Member(added, added, added), promote=True, replaces=replaces)
    else:
        return
    leader.loop.call_soon(leader.requests.change, change, ignore)


FAULTS = (
    kill,
    cut_power,
    isolate,
    partition,
    cut_link,
    block_incoming,
    report_dead,
    pause,
    change_thread_speed,
    transfer_leadership,
    reload_settings,
    change_membership,
)
