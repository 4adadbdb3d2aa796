"""Runs the steps of "Nodes that differ" in ``docs/operations/upgrades.md``, under load.

Three nodes of release 1.2.0 use two Pythons, and are repaired twice. The first time, only a stored
error text differs. The second time, the leader lacks an acknowledged write. The commands run as
printed, except for the addresses and the data directory. A failed check raises ``AssertionError``.
"""

import os
import re
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from uuid import uuid4

import requests

from tests.support.cluster import Cluster, Node, wait_until
from tests.tools.processes import patient_clients
from tests.tools.processes.upgrade_data import Data, fail_transaction

RELEASE = "482738f85c8d55fa9950198f80c2685c4de033fa"
GUIDE = Path(__file__).parents[3] / "docs/operations/upgrades.md"
_SECTION = GUIDE.read_text().partition("\n## Nodes that differ\n")[2].partition("\n## ")[0]
CHECK, MEMBERS, EXPORT, HISTORY, COPY, PURGE, SET_ASIDE = re.findall(
    r"(?s)```sh\n(.*?)```", _SECTION
)
ERASED = "are erased from this node's files"
KEY = "app/limit"
FAILURES_MAX = 600


class Repair:
    """A running cluster with the nodes ``node1`` to ``node3``.

    :param older: the release's interpreter with Python 3.11, which all nodes use at first.
    :param newer: the release's interpreter with a later Python.
    """

    def __init__(self, cluster: Cluster, older: str, newer: str) -> None:
        self._cluster = cluster
        self._older = older
        self._newer = newer
        self._data = Data(cluster)
        self._data.make()

    def repair_a_text(self) -> None:
        """The leader has used another Python for a while, so an empty disk alone doesn't help."""
        leader = self._cluster.nodes[0]
        self._restart(leader, self._newer)
        self._run(CHECK)
        fail_transaction(leader, str(uuid4()))
        self._expect_difference()
        self._restart(leader, self._older)
        self._cluster.let_lead(leader)
        self._replace_states()
        with self._load(1):
            self._expect_difference()
            self._purge()
            self._replace_states()
            self._run(CHECK)

    def repair_a_key(self) -> None:
        """Only an earlier leader has an acknowledged write, which must survive the repair."""
        leader, earlier, _ = self._cluster.nodes
        self._restart(earlier, self._newer)
        self._cluster.let_lead(earlier)
        acknowledged = self._write_until_different(earlier)
        self._cluster.let_lead(leader)
        with self._load(2):
            self._expect_difference()
            self._run(MEMBERS)
            assert KEY in self._run(EXPORT, exit_code=1)
            self._run(HISTORY)
            self._run(f"INDEX={leader.get(KEY, '').json()[0]['ModifyIndex']}\n{COPY}")
            self._purge()
            self._replace_states()
            self._run(CHECK)
        assert set(self._values()) == {acknowledged}, self._values()
        print(f"all nodes have the acknowledged value {acknowledged}")

    def _write_until_different(self, leader: Node) -> str:
        """Store long failures until some nodes refuse a late write. Return this write's value."""
        for count in range(1, FAILURES_MAX):
            fail_transaction(leader, str(uuid4()), size=128)
            headers = {"Idempotency-Key": str(uuid4()), "X-Kvorum-Since": "1"}
            url = f"{leader.url}/v1/kv/{KEY}"
            requests.put(url, str(count), headers=headers, timeout=30).raise_for_status()
            if len(set(values := self._values())) > 1:
                print(f"after {count} failures, the nodes read {values}")
                return str(count)
        raise AssertionError(f"the keys are still equal after {FAILURES_MAX} failures")

    def _values(self) -> list[str]:
        return [node.get(KEY, "raw&consistent").text for node in self._cluster.nodes]

    def _expect_difference(self) -> None:
        assert "DIFFERENT" in self._run(CHECK, exit_code=1)

    def _purge(self) -> None:
        leader = self._cluster.leader()
        before = leader.log().count(ERASED)
        self._run(PURGE)
        wait_until(lambda: leader.log().count(ERASED) > before, "the leader erases its log")

    def _replace_states(self) -> None:
        leader, *others = self._cluster.nodes
        for node in others:
            node.terminate()
            self._run(SET_ASIDE.replace("/var/lib/kvorum", str(node.data_dir)))
            self._restart(node, leader.python)
            wait_until(
                lambda: [member["suffrage"] for member in leader.members()] == ["voter"] * 3,
                f"{node.name} votes again",
            )
            assert self._cluster.leader() is leader

    def _restart(self, node: Node, python: str) -> None:
        node.terminate()
        node.python = python
        self._cluster.start_all()

    def _run(self, commands: str, exit_code: int = 0) -> str:
        """Run commands with the release's command line, and return their output."""
        addresses = "".join(
            f'set -- "${{@/#{node.name}:8500/{node.url}}}"; ' for node in self._cluster.nodes
        )
        program = Path(self._older).with_name("kvorum")
        done = subprocess.run(
            ["bash", "-euc", f'kvorum() {{ {addresses}"{program}" "$@"; }}\n{commands}'],
            cwd=self._cluster.directory,
            env=os.environ | {"KVORUM_HTTP_TOKEN": self._data.secret},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=600,
            check=False,
        )
        print(f"$ {commands}{done.stdout[:1_000]}", flush=True)
        assert done.returncode == exit_code, f"the exit code is {done.returncode}"
        return done.stdout

    @contextmanager
    def _load(self, number: int) -> Iterator[None]:
        """Run a client that holds a lock, and checks all its writes at every node."""
        ports = [int(node.url.rpartition(":")[2]) for node in self._cluster.nodes]
        client = patient_clients.Client(number, ports)
        client.start()
        try:
            yield
        finally:
            client.stopping.set()
            client.join()
        assert not client.violations, client.violations
        print(f"{client.requests} patient requests, {client.repeated} made a second time")


def rehearse(older: str, newer: str, settings: dict[str, str]) -> None:
    """Start a cluster with these settings, and do both repairs. See :class:`Repair`."""
    with tempfile.TemporaryDirectory(prefix="kvorum-repair-") as directory:
        cluster = Cluster(Path(directory), settings=settings, prefix="node")
        for node in cluster.nodes:
            node.python = older
        try:
            cluster.start_all()
            repair = Repair(cluster, older, newer)
            repair.repair_a_text()
            repair.repair_a_key()
        finally:
            cluster.stop_all()
