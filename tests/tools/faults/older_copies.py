"""Disks that return to an earlier moment: ``python -m tests.tools older-copies --rounds
20``.

In each round the whole data directory of a follower, or of the leader, is copied, as a snapshot of
a volume or of a virtual machine does. The cluster writes more. Then the node stops, the copy takes
the place of its directory, and the node starts again. It has to notice that, and to come back by
itself as a new incarnation.

Clients write and read all the time, and no request may fail for longer than a restart explains. In
the last rounds they are gone, and a single write follows the copy. At the end the clients' answers
are compared with the logs of all nodes, and the idle nodes must use as little processor time as in
the beginning. Prints what was done; the exit status is 1 after a violation.
"""

import argparse
import os
import random
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable
from itertools import cycle, islice, product
from pathlib import Path
from typing import NamedTuple

import requests

from kvorum import Client
from tests.support.cluster import Cluster, Node, processor_seconds, wait_until
from tests.support.disturbances import WHOLE_LOG
from tests.tools.faults.lock_log import read_log
from tests.tools.faults.upgrade_load import Load, Logs, Patience, Writes

NOTICED = "the disk holds an older copy"
REPAIRED = "the damaged data were moved to"
"""What the log of a node says."""
ATTEMPTS = 10
"""So often a client asks. Each change of the leader may fail several attempts in a row."""
DONE_A_ROUND = 30
"""So much every kind of client does between the copy and the stop."""
QUIET_SECONDS = 1.0
"""How long nothing happens after a single write."""
WATCHED_SECONDS = 5.0
SHARE_MORE = 0.05
"""How much more of a processor an idle node may use at the end than in the beginning."""


class Plan(NamedTuple):
    """One round.

    :ivar leads: whether the node leads when it stops.
    :ivar copied: how the copy is made: from a node that is stopped for it; or frozen, which makes
        all files of one moment, as a snapshot does; or running, so that they are of different
        moments.
    :ivar killed: whether the node is killed, rather than stopped in order, before it gets the copy.
    :ivar change: how the leader changes between the copy and the next start, if it does.
    """

    leads: bool
    copied: str
    killed: bool
    change: str

    def __str__(self) -> str:
        """The plan in words."""
        who = "leader" if self.leads else "follower"
        end = "killed" if self.killed else "stopped"
        return f"{who}, copied while {self.copied}, {end}, {self.change}"


STOPPED, FROZEN, RUNNING = "stopped", "frozen", "running"
SAME, KILLED, HANDED_OVER = "same leader", "leader killed", "leadership handed over"


def plans(rounds: int, dice: random.Random) -> list[Plan]:
    """So many rounds for a follower, and as many for the leader, in turn."""
    ways = list(product((STOPPED, FROZEN, RUNNING), (True, False), (SAME, KILLED, HANDED_OVER)))
    dice.shuffle(ways)
    return [Plan(leads, *way) for way in islice(cycle(ways), rounds) for leads in (False, True)]


class Field:
    """A cluster whose disks return to earlier moments.

    :ivar violations: what went wrong, one line each.
    """

    def __init__(self, cluster: Cluster, dice: random.Random) -> None:
        self.violations: list[str] = []
        self._cluster, self._dice = cluster, dice

    def put_back(self, plan: Plan, work: Callable[[], None]) -> None:
        """Do one round. All nodes are ready afterwards.

        :param work: lets clients write, between the copy and the stop.
        """
        cluster, began = self._cluster, time.monotonic()
        node = cluster.leader() if plan.leads else self._dice.choice(cluster.followers())
        copy = self._copy(node, plan.copied)
        if plan.change == KILLED:
            self._stop(cluster.leader(), killed=True).start()
            cluster.wait_ready()
        if plan.leads:
            lead(cluster, node)
        work()
        before = node.status()["node"]["id"]
        self._stop(node, killed=plan.killed).wipe()
        copy.rename(node.data_dir)
        if plan.change == HANDED_OVER:
            lead(cluster, cluster.followers()[0])
        started, mark = time.monotonic(), len(node.log())
        node.start()
        wait_until(lambda: is_back(cluster, node, before), f"{node.name} is back: {plan}")
        ended = time.monotonic()
        print(f"{plan}: back in {ended - started:.1f} s, round {ended - began:.1f} s", flush=True)
        self._look(node, node.log()[mark:], plan)

    def _copy(self, node: Node, how: str) -> Path:
        """Copy the directory of a node, which runs afterwards as before."""
        copy = self._cluster.directory / "copy"
        if how == STOPPED:
            self._stop(node)
        elif how == FROZEN:
            agent = node.agent_pid()
            os.kill(agent, signal.SIGSTOP)
        subprocess.run(["cp", "--archive", node.data_dir, copy], check=True)
        if how == STOPPED:
            node.start()
            wait_until(node.ready, f"{node.name} is ready; its log ends with {node.log()[-2000:]}")
        elif how == FROZEN:
            os.kill(agent, signal.SIGCONT)
        return copy

    def _stop(self, node: Node, *, killed: bool = False) -> Node:
        if killed:
            node.kill()
        elif code := node.terminate():
            self.violations.append(f"{node.name} ended with {code}")
        return node

    def _look(self, node: Node, log: str, plan: Plan) -> None:
        """The node has said what happened, and all nodes hold the same state."""
        if REPAIRED not in log or (NOTICED not in log and plan.copied != RUNNING):
            self.violations.append(f"{plan}: {node.name} did not say that its copy is old: {log}")
        if "Traceback" in log:
            self.violations.append(f"{plan}: {node.name} logged a traceback: {log}")
        with Client(node.url) as client:
            index = client.begin_check()

            def finished() -> str:
                verdict = str(client.check(index)["verdict"])
                return "" if verdict == "computing" else verdict

            verdict = wait_until(finished, "all nodes have a digest")
        if verdict != "equal":
            self.violations.append(f"{plan}: the nodes' states are {verdict}")


def lead(cluster: Cluster, node: Node) -> None:
    """Let a node lead."""

    def leads() -> bool:
        if cluster.leader() is not node:
            url = f"{cluster.leader().url}/v1/cluster/transfer?to={node.name}"
            requests.post(url, timeout=30)
        return cluster.leader() is node

    wait_until(leads, f"{node.name} leads")


def is_back(cluster: Cluster, node: Node, before: str) -> bool:
    """Whether a node is ready, and votes as another incarnation than before."""
    other = next(one for one in cluster.nodes if one is not node)
    found = [one for one in other.members() if one["name"] == node.name]
    votes = [one["suffrage"] for one in found] == ["voter"]
    return votes and found[0]["id"] != before and node.ready()


class Busy:
    """Clients that work all the time."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self._loads: list[Load] = [Patience(cluster, ATTEMPTS), Writes(cluster, seed)]
        for load in self._loads:
            load.start()

    def work(self) -> None:
        """Wait until clients of every kind have done something."""
        before = [load.done() for load in self._loads]

        def all_work() -> bool:
            done = [load.done() for load in self._loads]
            return all(now - then >= DONE_A_ROUND for now, then in zip(done, before, strict=True))

        wait_until(all_work, "clients of every kind are answered")

    def stop(self) -> None:
        """Let them end."""
        for load in self._loads:
            load.stop()

    def judge(self, logs: Logs) -> list[str]:
        """Compare what they were told with the logs; see :meth:`upgrade_load.Load.judge`."""
        violations = []
        for load in self._loads:
            found = load.judge(logs, ())
            violations += found.violations
            print(found.told)
        return violations


class Quiet:
    """Writes one key at a time to a cluster that is idle otherwise."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._written = 0

    def work(self) -> None:
        """Write one more key, some time after the last change and some time before the next one."""
        time.sleep(QUIET_SECONDS)
        self._written += 1
        answer = self._cluster.leader().put(f"quiet/{self._written}", b"there")
        assert answer.text == "true", answer.text
        time.sleep(QUIET_SECONDS)

    def judge(self) -> list[str]:
        """Look for each key at each node."""
        keys = [f"quiet/{number + 1}" for number in range(self._written)]
        nodes = self._cluster.nodes
        lost = [(one.name, key) for one in nodes for key in keys if one.get(key).text != "there"]
        return [f"{name} does not have {key}" for name, key in lost]


def shares(cluster: Cluster) -> list[float]:
    """How much of a processor each node uses now."""
    pids = [node.pids() for node in cluster.nodes]
    before = [processor_seconds(one) for one in pids]
    time.sleep(WATCHED_SECONDS)
    used = [processor_seconds(one) - then for one, then in zip(pids, before, strict=True)]
    return [seconds / WATCHED_SECONDS for seconds in used]


def run(directory: Path, *, busy: int, quiet: int, seed: int) -> list[str]:
    """Put back a follower and the leader so often, on three new nodes, and judge.

    :param busy: rounds of each while clients work.
    :param quiet: rounds of each without them.
    :returns: the violations.
    """
    print(f"seed {seed}", flush=True)
    dice = random.Random(seed)
    cluster = Cluster(directory, settings=WHOLE_LOG)
    field = Field(cluster, dice)
    try:
        cluster.start_all()
        before = max(shares(cluster))
        clients, silence = Busy(cluster, seed), Quiet(cluster)
        for plan in plans(busy, dice):
            field.put_back(plan, clients.work)
        clients.stop()
        for plan in plans(quiet, dice):
            field.put_back(plan, silence.work)
        after = max(shares(cluster))
        field.violations += silence.judge()
        cluster.stop_all()
        logs = {node.name: list(read_log(node.data_dir)) for node in cluster.nodes}
    finally:
        cluster.stop_all()
    print(f"an idle node used {before:.1%} of a processor in the beginning, {after:.1%} at the end")
    if after > before + SHARE_MORE:
        field.violations.append("an idle node uses more of a processor than in the beginning")
    return field.violations + clients.judge(logs)


def main(arguments: list[str] | None = None) -> int:
    """Run once.

    :returns: the exit status.
    """
    parser = argparse.ArgumentParser(
        description="Nodes whose disks return to an earlier moment, while clients work.",
    )
    parser.add_argument("--rounds", type=int, default=20, help="for a follower, and for the leader")
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    options = parser.parse_args(arguments)
    quiet = options.rounds // 4
    with tempfile.TemporaryDirectory(prefix="kvorum-copies-") as directory:
        found = run(Path(directory), busy=options.rounds - quiet, quiet=quiet, seed=options.seed)
    print("\n".join([*found, f"violations: {len(found)}"]))
    return 1 if found else 0
