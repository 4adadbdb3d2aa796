"""Upgrades a cluster node by node, under load: ``python -m tests.tools upgrade``.

Three nodes of an earlier version get data of every kind, and clients. Each in turn leads, is
stopped, and comes back on the same data directory as the present version. Meanwhile two learners
join, one of each version, and get a snapshot from a leader of the other. After each step all nodes
must hold the same state and show the data as before. The clients are the workloads ``keys``
and ``locks`` of ``make chaos``, and clients whose requests must not fail twice. Instances with the
earlier client take part in rollouts that stay active until all nodes are upgraded.

Prints what was done; the exit status is 1 after a violation.
"""

import argparse
import os
import random
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, NamedTuple

import requests

from kvorum import Client
from raft.transport.versions import PROTOCOL_VERSION, VERSIONS_PATH, common_version
from service.api.keys.conditions import INDEX
from service.certificates import invitation
from service.certificates.authority import Authority
from service.domain.levels import FEATURE_LEVEL
from tests.support.cluster import Cluster, Node, wait_until
from tests.support.load import await_checks, working
from tests.tools.chaos.record import Promise
from tests.tools.chaos.run import Run
from tests.tools.chaos.workloads import Keys, Locks
from tests.tools.processes import patient_clients, upgrade_repair
from tests.tools.processes.upgrade_data import Data, lost
from tests.tools.processes.upgrade_rollouts import ActiveRollouts

ACL = {"KVORUM_ACL_ENABLED": "true", "KVORUM_ACL_DEFAULT_POLICY": "allow"}
SHORT_LOG = {"KVORUM_RAFT_SNAPSHOT_THRESHOLD_ENTRIES": "10", "KVORUM_RAFT_TRAILING_ENTRIES": "0"}
"""Settings with which the log is soon cut, so that whoever joins later needs a snapshot."""
STEADY = {"KVORUM_RAFT_ELECTION_TIMEOUT_MS": "3000"}
"""A busy machine must not cause an election while a node is down: requests would fail twice."""
TOP = Path(__file__).parents[3]
LOG_CHARACTERS = 3_000
"""Of each node's log, when a step takes too long."""
COMPACTED = "compacted the log"
INSTALLED = "installed a snapshot"
DONE_A_STEP = 30
"""So many requests each patient client makes before the next step."""
PATIENT_CLIENTS = 4


class Version(NamedTuple):
    """An installed version of kvorum.

    :ivar python: the interpreter of its environment.
    :ivar protocol: the highest peer protocol that it supports.
    :ivar level: the highest feature level that it supports.
    """

    python: str
    protocol: int
    level: int


def version_of(python: str) -> Version:
    """Ask an installed version what it supports."""

    def output(code: str) -> str:
        return subprocess.check_output([python, "-I", "-c", code], text=True)

    protocol = output("import raft.transport.versions as it; print(it.PROTOCOL_VERSION)")
    level = output("import service.domain.levels as it; print(it.FEATURE_LEVEL)")
    return Version(python, int(protocol), int(level))


class Upgrade:
    """A cluster on its way from one version to the other.

    :param old: the earlier version.
    :ivar violations: what went wrong, one line each.
    """

    def __init__(self, cluster: Cluster, old: Version, seed: int) -> None:
        self.violations: list[str] = []
        self._cluster = cluster
        self._old = old
        self._data = Data(cluster)
        self._shown: dict[str, Any] = {}
        self._seed = seed
        self._rollouts = ActiveRollouts(cluster, self._data, old.python)
        ports = [int(node.url.rpartition(":")[2]) for node in cluster.nodes]
        kinds = patient_clients.Client, patient_clients.Watcher
        self._patient = [kind(number, ports) for kind in kinds for number in range(PATIENT_CLIENTS)]
        for node in cluster.nodes:
            node.python = old.python

    def run(self) -> None:
        """Do all of it."""
        self._make_data()
        with self._rollouts.running(), working(self._cluster, Keys, Locks, seed=self._seed) as run:
            for client in self._patient:
                client.start()
            self._take_steps(run)
            for client in self._patient:
                client.stopping.set()
            for client in self._patient:
                client.join()
                self.violations += client.violations
        self._compare(self._cluster.leader())  # once more, after the ends of the rollouts
        made = sum(client.requests for client in self._patient)
        repeated = sum(client.repeated for client in self._patient)
        print(f"{made} patient requests, {repeated} made a second time")
        print(f"checked operations: {run.record.checked}")

    def _take_steps(self, run: Run) -> None:
        first, second, third = self._cluster.nodes
        self._upgrade(first, run)
        self._cluster.let_lead(second)
        self._join("n4", sys.executable)
        self._upgrade(second, run)
        last = self._join("n5", self._old.python)
        self._upgrade(third, run)
        self._replace(last)
        self._look(run)

    def _make_data(self) -> None:
        """Start the cluster and fill it; from now on the nodes cut their logs as usual."""
        cluster = self._cluster
        cluster.start_all()
        self._data.make()
        self._shown = self._data.shown(cluster.nodes[0])
        wait_until(
            lambda: all(COMPACTED in node.log() for node in cluster.nodes),
            "all nodes cut their logs",
        )
        cluster.stop_all()
        for settings in (cluster.settings, *(node.environ for node in cluster.nodes)):
            for name in SHORT_LOG:
                del settings[name]
        cluster.start_all()

    def _upgrade(self, node: Node, run: Run) -> None:
        """Replace a node while it leads; the new one leads as well."""
        self._cluster.let_lead(node)
        self._look(run)
        self._replace(node)
        self._cluster.let_lead(node)
        self._look(run)

    def _join(self, name: str, python: str) -> Node:
        """Let a learner join, which gets its state from the leader."""
        node = self._cluster.newcomer(name, self._cluster.leader().peer, KVORUM_JOIN_AS="learner")
        node.python = python
        place = self._cluster.directory / "tls"
        text = invitation.invite(Authority.load(place), name, place / name, "")
        node.environ["KVORUM_JOIN_TICKET"] = invitation.read(text).ticket
        node.start()
        wait_until(node.ready, f"{name} is ready")
        wait_until(lambda: INSTALLED in node.log(), f"{name} has joined with a snapshot")
        return node

    def _replace(self, node: Node) -> None:
        """Stop a node in good order, and start the present version in its place."""
        began = time.monotonic()
        code = node.terminate()
        stopped = time.monotonic()
        if code:
            self.violations.append(f"{node.name} ended with {code}: {node.log()[-2000:]}")
        node.python = sys.executable
        node.start()
        wait_until(node.ready, f"{node.name} is ready")
        down = stopped - began
        up = time.monotonic() - stopped
        print(f"{node.name} stopped in {down:.1f} s, ready {up:.1f} s later", flush=True)

    def _look(self, run: Run) -> None:
        """Let the clients work for a while, and compare the nodes."""
        before = [client.requests for client in self._patient]

        def all_work() -> bool:
            done = [client.requests for client in self._patient]
            return all(now - then >= DONE_A_STEP for now, then in zip(done, before, strict=True))

        wait_until(all_work, "each patient client is answered")
        await_checks(run, Promise.LOCKS, 3)
        for node in self._cluster.nodes:
            self._compare(node)
        levels = self._levels()
        self._check_history()
        self._rollouts.check()
        versions = [self._protocol_version(node) for node in self._cluster.nodes]
        leader = self._cluster.leader().name
        print(f"{leader} leads; protocol versions {versions}, feature levels {levels}", flush=True)

    def _compare(self, node: Node) -> None:
        """Ask a node whether all hold the same state, and for the data from before."""
        with Client(node.url, self._data.secret) as client:
            index = client.begin_check()
            found = wait_until(lambda: _finished(client.check(index)), "all nodes have a digest")
        if found["verdict"] != "equal":
            digests = {peer["name"]: peer["sha256"] or peer["stage"] for peer in found["nodes"]}
            self.violations.append(f"{node.name} finds the states {found['verdict']}: {digests}")
        for line in lost(self._shown, self._data.shown(node)):
            self.violations.append(f"{node.name} shows other data than before: {line}")

    def _check_history(self) -> None:
        """Each node shows who has changed a key, and its old value."""
        token = {"X-Consul-Token": self._data.secret}
        for value in (b"old", b"new"):
            url = f"{self._cluster.leader().url}/v1/kv/with-history"
            index = int(requests.put(url, value, headers=token, timeout=30).headers[INDEX])
        for node in self._cluster.nodes:
            answer = requests.get(f"{node.url}/v1/history/with-history", headers=token, timeout=30)
            new, old = answer.json()["revisions"][:2]
            if not (new["Index"] == index and new["Actor"] and "Value" in old):
                self.violations.append(f"{node.name} shows the history {answer.text}")

    def _protocol_version(self, node: Node) -> int:
        """The version that a node speaks with present ones."""
        files = [node.environ[f"KVORUM_PEER_TLS_{name}"] for name in ("CERT", "KEY", "CA")]
        url = f"https://{node.peer}{VERSIONS_PATH}"
        answer = requests.post(url, timeout=30, cert=(files[0], files[1]), verify=files[2])
        version = common_version(answer.status_code, answer.content)
        if version != (PROTOCOL_VERSION if node.python == sys.executable else self._old.protocol):
            self.violations.append(f"{node.name} runs {node.python} and speaks version {version}")
        return version

    def _levels(self) -> list[int]:
        """The feature level at each node: it rises after the last one was replaced, not before."""
        nodes = self._cluster.nodes

        def levels() -> list[int]:
            return [node.status()["node"]["feature_level"] for node in nodes]

        if all(node.python == sys.executable for node in nodes):
            wait_until(lambda: set(levels()) == {FEATURE_LEVEL}, f"the level is {FEATURE_LEVEL}")
        elif (found := levels()) != [self._old.level] * len(nodes):
            self.violations.append(f"the feature levels are {found} while {self._old} runs")
        return levels()


def _finished(found: dict[str, Any]) -> dict[str, Any] | None:
    return None if found["verdict"] == "computing" else found


def previous_release(changelog: str) -> str:
    """The commit of the last release before the newest change that a changelog lists.

    Directly after a release, this is the release before it. So no version is upgraded to itself.
    """
    _, _, earlier = changelog.partition("\n* ")
    return str(re.findall(r"^Commit `(\w+)`", earlier, re.MULTILINE)[0])


def main(arguments: list[str] | None = None) -> int:
    """Upgrade a cluster of each given commit. The exit status is 1 if a rule was violated."""
    parser = argparse.ArgumentParser(description="Upgrade three nodes one by one, under load.")
    parser.add_argument(
        "commits",
        nargs="*",
        default=[previous_release((TOP / "CHANGELOG.md").read_text())],
        help="full hashes, from 1.2.0 on (default: the previous release)",
    )
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    parser.add_argument(
        "--repair",
        action="store_true",
        help="instead, let nodes of 1.2.0 differ, and repair them by the guide; needs OTHER_PYTHON",
    )
    options = parser.parse_args(arguments)
    if options.repair:
        if not (other := os.environ.get("OTHER_PYTHON")):
            parser.error("OTHER_PYTHON is not set; see tests/tools/get-python.sh")
        newer = install(upgrade_repair.RELEASE, ".released/other-python", other)
        upgrade_repair.rehearse(install(upgrade_repair.RELEASE), newer, ACL | STEADY)
        return 0
    violations = []
    for commit in options.commits:
        print(f"upgrade from {commit}, seed {options.seed}", flush=True)
        violations += upgrade_from(install(commit), options.seed)
    print(*violations, f"{len(options.commits)} upgrades, {len(violations)} violations", sep="\n")
    return 1 if violations else 0


def install(commit: str, folder: str = ".released", python: str = sys.executable) -> str:
    """Install a commit for a Python, and return the interpreter of the new environment."""
    script = TOP / "tests/tools/get-release.sh"
    command = [str(script), commit, folder, str(Path(python).parents[1])]
    return subprocess.check_output(command, text=True).strip()


def upgrade_from(python: str, seed: int) -> list[str]:
    """Upgrade one cluster, and return the violations.

    :param python: the interpreter of the environment with the earlier version.
    """
    with tempfile.TemporaryDirectory(prefix="kvorum-upgrade-") as directory:
        old = version_of(python)
        cluster = Cluster(Path(directory), settings=ACL | SHORT_LOG | STEADY)
        upgrade = Upgrade(cluster, old, seed)
        try:
            upgrade.run()
        except AssertionError:
            for node in cluster.nodes:
                print(f"the log of {node.name} ends with:\n{node.log()[-LOG_CHARACTERS:]}")
            raise
        finally:
            cluster.stop_all()
    return upgrade.violations
