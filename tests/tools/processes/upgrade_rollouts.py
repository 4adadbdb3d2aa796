"""Keeps two rollouts active during an upgrade, with instances that use the earlier client.

The earlier version starts both, with a bake time of an hour. One stays in its trial, and the other
has written its key. Leaders of both versions must keep them so. The present version ends them.
"""

import json
import subprocess
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.support.cluster import Cluster, wait_until
from tests.tools.processes.upgrade_data import Data

TRYING, CONFIRMING = PREFIXES = "trying", "confirming"
"""Each prefix is named after the state in which its rollout stays."""
INSTANCES = [f"{prefix}/{prefix}-{number}" for prefix in PREFIXES for number in (1, 2)]


class ActiveRollouts:
    """The rollouts and their instances. A broken promise raises an ``AssertionError``.

    :param python: the interpreter of the environment with the earlier version.
    """

    def __init__(self, cluster: Cluster, data: Data, python: str) -> None:
        self._cluster = cluster
        self._data = data
        self._python = python
        self._paths: dict[str, str] = {}

    @contextmanager
    def running(self) -> Iterator[None]:
        """Begin the rollouts before the block, and end them after it."""
        for prefix in PREFIXES:
            self._ask("PUT", f"kv/{prefix}/number", b"0")
        program = str(Path(__file__).with_name("upgrade_instances.py"))
        urls = ",".join(node.url for node in self._cluster.nodes)
        with subprocess.Popen(
            [self._python, "-I", program, urls, *INSTANCES],
            env={"KVORUM_COPY_DIR": str(self._cluster.directory / "copies")},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as self._program:
            self._begin()
            yield
            self._end()

    def check(self) -> None:
        """Check that the rollouts, their keys and their instances are as before the upgrade."""
        for prefix, stored, seen in ((TRYING, 0, [[0], [0, 1]]), (CONFIRMING, 1, [[0, 1]] * 2)):
            rollout = self._ask("GET", self._paths[prefix])
            found = (
                rollout["State"],
                self._ask("GET", f"kv/{prefix}/number?raw"),
                self._seen(prefix),
            )
            assert found == (prefix, stored, seen), f"{found}: {rollout}"

    def _begin(self) -> None:
        for prefix in PREFIXES:
            self._await(prefix, [0], [0])
            self._start(prefix, 1, "1h")
        self._ask("POST", f"{self._paths[CONFIRMING]}/promote")
        self._await(TRYING, [0], [0, 1])
        self._await(CONFIRMING, [0, 1], [0, 1])

    def _end(self) -> None:
        """Write one change, and revert the other. Then a new one must get through by itself."""
        self._ask("POST", f"{self._paths[TRYING]}/promote")
        self._ask("POST", f"{self._paths[CONFIRMING]}/withdraw")
        self._await(CONFIRMING, [0, 1, 0], [0, 1, 0])
        self._start(CONFIRMING, 2, "1s")
        self._await(TRYING, [0, 1], [0, 1])
        self._await(CONFIRMING, [0, 1, 0, 2], [0, 1, 0, 2])
        print(f"{len(INSTANCES)} earlier instances followed a write, a revert and a new rollout")

    def _start(self, prefix: str, number: int, bake: str) -> None:
        keys = [{"Key": f"{prefix}/number", "New": b64encode(b"%d" % number).decode()}]
        body = {"Prefix": f"{prefix}/", "Keys": keys, "Steps": ["1"], "Bake": bake}
        started = wait_until(
            lambda: self._ask("POST", "rollouts", body), "an instance has reported"
        )
        self._paths[prefix] = f"rollouts/{started['ID']}"

    def _await(self, prefix: str, *numbers: list[int]) -> None:
        wait_until(lambda: self._seen(prefix) == [*numbers], f"{prefix}/ was read as {numbers}")

    def _seen(self, prefix: str) -> list[list[int]]:
        """Return the numbers that each instance of a prefix has had, the shortest list first."""
        assert self._program.stdout
        print(file=self._program.stdin, flush=True)
        seen = json.loads(self._program.stdout.readline())
        return sorted(seen[name] for name in seen if name.startswith(prefix))

    def _ask(self, method: str, path: str, body: Any = None) -> Any:
        return self._data.ask(self._cluster.nodes[0], method, path, body).json()
