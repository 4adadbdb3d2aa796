"""Checks that all nodes are running, have a leader, accept writes, and have identical state."""

import re
from time import monotonic
from typing import Any

import requests

from tests.support.cluster import Cluster, Node, alive
from tests.support.polling import WAIT_TIMEOUT_SECONDS, WaitTimeout, wait_until
from tests.tools.fuzz.inputs import Facts

_SEVERE = re.compile(r'"level": ?"(?:error|critical)"')
_CHANGING = re.compile(r"0x[0-9a-f]+|[0-9]+")


class InvariantViolation(Exception):
    """A cluster invariant was violated."""


class ClusterChecker:
    """Checks the cluster after each batch.

    :ivar noted: nonfatal errors, with one entry per distinct traceback in the logs.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._seen = dict.fromkeys((node.name for node in cluster.nodes), 0)
        self._number = 0
        self.noted: dict[str, str] = {}
        self.begin()

    def begin(self) -> None:
        """Record each node's processes after startup, so that later crashes can be detected."""
        self._pids = {node.name: processes(node) for node in self._cluster.nodes}

    @property
    def lives(self) -> bool:
        """Return whether every node still has its original processes."""
        return all(alive(pid) for pids in self._pids.values() for pid in pids.values())

    def facts(self) -> Facts | None:
        """Return the current placeholder values, or None if there's no leader.

        :raises requests.RequestException: if a node doesn't respond.
        """
        for node in self._cluster.nodes:
            listed = requests.get(f"{node.url}/v1/cluster/members?stale", timeout=5).json()
            ids = {member["name"]: member["id"] for member in listed["members"]}
            found = tuple(ids[node.name] for node in self._cluster.nodes)
            told = node.status()["node"]
            if told["leader"] in found:
                leader = found.index(told["leader"])
                return Facts(told["cluster_id"], found, leader, told["term"], told["last_index"])
        return None

    def check(self) -> None:
        """Check all invariants.

        :raises InvariantViolation: with the failing node and the violation.
        """
        self._read_logs()
        self._check_lives()
        try:
            for node in self._cluster.nodes:
                self._write_and_read(node)
            self._compare()
        except WaitTimeout as error:
            self._check_lives()  # report a crash as the root cause
            raise InvariantViolation(str(error)) from error
        self._check_lives()

    def _check_lives(self) -> None:
        for node in self._cluster.nodes:
            gone = [name for name, pid in self._pids[node.name].items() if not alive(pid)]
            if gone:
                raise InvariantViolation(
                    f"{node.name} has lost its {', '.join(gone)}: {last_words(node)}"
                )

    def _write_and_read(self, node: Node) -> None:
        """Check that a node accepts a write and reads it back."""
        self._number += 1
        key = f"judge/{node.name}"
        value = b"%d" % self._number
        told = ""

        def done() -> bool:
            nonlocal told
            if not self.lives:
                raise WaitTimeout("a node has stopped")
            answer = node.put(key, value)
            told = f"{answer.status_code} {answer.text[:200]!r}"
            return answer.text.strip() == "true" and node.get(key).content == value

        try:
            wait_until(done, f"{node.name} takes a write and reads it back", WAIT_TIMEOUT_SECONDS)
        except WaitTimeout as error:
            raise WaitTimeout(f"{error}; it answered {told}") from error

    def _compare(self) -> None:
        """Check that all nodes have the same state at the same index."""
        node = self._cluster.nodes[self._number % len(self._cluster.nodes)]

        def compared() -> dict[str, Any] | None:
            begun = requests.post(f"{node.url}/v1/cluster/check", timeout=10)
            deadline = monotonic() + WAIT_TIMEOUT_SECONDS
            while begun.status_code == 200 and monotonic() < deadline:
                index = begun.json()["index"]
                answer = requests.get(f"{node.url}/v1/cluster/check?at={index}", timeout=10)
                told: dict[str, Any] = answer.json()
                if told.get("verdict") != "computing":
                    return told if told.get("verdict") in {"equal", "different"} else None
            return None

        told = wait_until(compared, "the nodes compare their states", 2 * WAIT_TIMEOUT_SECONDS)
        if told["verdict"] != "equal":
            raise InvariantViolation(f"the nodes differ: {told}")

    def _read_logs(self) -> None:
        """Record any tracebacks, since no input should cause one."""
        for node in self._cluster.nodes:
            with node.log_path.open("rb") as log:
                log.seek(self._seen[node.name])
                lines = log.read().decode(errors="replace").splitlines()
                self._seen[node.name] = log.tell()
            for number, line in enumerate(lines):
                if "Traceback" in line:
                    # Logged tracebacks take one line, while uncaught ones span several.
                    text = line if line.startswith("{") else " ".join(lines[number : number + 30])
                    place = _CHANGING.sub("0", text.rpartition("File ")[2])[:160]
                    self.noted.setdefault(place, f"{node.name}: … {text[-3_000:]}")


def processes(node: Node) -> dict[str, int]:
    """Return the node's processes that must stay alive."""
    workers = {f"web worker {number}": pid for number, pid in enumerate(node.worker_pids())}
    return {"supervisor": node.pids()[0], "agent": node.agent_pid()} | workers


def last_words(node: Node) -> str:
    """Extract the reason for a node's exit from its log."""
    lines = [line for line in node.log().splitlines() if _SEVERE.search(line)]
    reasons = [line for line in lines if "fatal error" in line] or lines[-2:]
    return " | ".join(line[:800] for line in reasons)
