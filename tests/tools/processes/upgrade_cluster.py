"""A cluster that an operator upgrades by following ``docs/operations/upgrades.md``."""

import os
import re
import subprocess
import sys
from collections.abc import Collection
from pathlib import Path
from typing import Any

from kvorum import Client
from tests.support.cluster import START_SECONDS, Cluster, Node
from tests.support.polling import wait_until
from tests.tools.processes import upgrade_history
from tests.tools.processes.upgrade_data import Data, lost

GUIDE = Path(__file__).parents[3] / "docs/operations/upgrades.md"
CURRENT = sys.executable
"""Releases are identified by their environment's interpreter. This one runs the working tree."""
COMPACTED = "are erased from this node's files"
INSTALLED = "installed a snapshot"
OUTCOME_UNKNOWN = 9
STATE_SCAN_SECONDS = 600
"""The timeout for hashing or copying the state, which takes minutes on a busy machine."""


class UpgradeCluster:
    """The operator's actions and checks. A failed check raises ``AssertionError``."""

    def __init__(self, cluster: Cluster, *, history_bytes: int) -> None:
        self.cluster = cluster
        self.data = Data(cluster)
        self.history = upgrade_history.History(self.data, history_bytes)
        self._remembered: dict[str, Any] = {}

    def create(self, python: str) -> None:
        """Start a new cluster on a release, and give it data of every kind."""
        for node in self.cluster.nodes:
            node.python = python
            node.start()
        if _major_version(python) == 1:  # later releases start at their highest level
            self._write_at_level_1()
        self.cluster.wait_ready()
        self.await_level(self.cluster.leader().status()["node"]["feature_level_known"])
        self.data.make()
        self.history.record(self.cluster.leader())

    def _write_at_level_1(self) -> None:
        """Begin the log with a level-1 entry, which otherwise depends on a race at startup.

        The leader can't raise the level while one of the founding nodes is paused.
        """
        nodes = self.cluster.nodes
        wait_until(
            lambda: all("now belongs to cluster" in node.log() for node in nodes),
            "the cluster forms",
            START_SECONDS,
        )
        with nodes[-1].paused():
            wait_until(lambda: self.data.ask(nodes[0], "PUT", "session/create"), "a write succeeds")

    def remember_data(self) -> None:
        """Save the responses that :meth:`check_data` expects from now on."""
        self._remembered = self._read_data(self.cluster.leader())

    def follow_guide(self, heading: str) -> None:
        """Run the commands in one section of the upgrade guide, exactly as printed."""
        section = GUIDE.read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
        (commands,) = re.findall(r"(?s)```sh\n(.*?)```", section)
        self.shell(commands)

    def shell(self, commands: str, exit_codes: Collection[int] = (0,)) -> None:
        """Run shell commands against the leader, using the CLI from the leader's release."""
        leader = self.cluster.leader()
        environment = {
            "PATH": f"{Path(leader.python).parent}:{os.environ['PATH']}",
            "KVORUM_HTTP_ADDR": leader.url,
            "KVORUM_HTTP_TOKEN": self.data.secret,
        }
        result = subprocess.run(
            ["bash", "-euc", commands],
            cwd=self.cluster.directory,
            env=os.environ | environment,
            capture_output=True,
            text=True,
            timeout=STATE_SCAN_SECONDS,
            check=False,
        )
        assert result.returncode in exit_codes, result

    def compact_logs(self) -> None:
        """Trigger a compaction with a purge, and wait for every node to finish it."""
        # With a full history, the purge can outlast its request. The logs show whether it worked.
        self.shell("kvorum purge no-such-key --yes", exit_codes=(0, OUTCOME_UNKNOWN))
        wait_until(
            lambda: all(COMPACTED in node.log() for node in self.cluster.nodes),
            "every node has compacted its log",
            STATE_SCAN_SECONDS,
        )

    def restart(self, node: Node, python: str) -> None:
        """Stop a node gracefully, and start a release on the same data directory."""
        assert node.terminate() == 0, f"{node.name} didn't shut down cleanly"
        node.python = python
        node.start()
        self.cluster.wait_ready()

    def replace_disk(self, node: Node) -> None:
        """Restart a node with an empty disk and a new log file, without waiting for it."""
        assert node.terminate() == 0, f"{node.name} didn't shut down cleanly"
        node.wipe()
        node.log_path.unlink()
        node.start()

    def await_snapshot(self, node: Node) -> None:
        """Wait until an empty node has caught up from a Raft snapshot and is a member."""
        wait_until(
            lambda: INSTALLED in node.log(), f"{node.name} installs a snapshot", STATE_SCAN_SECONDS
        )
        self.cluster.wait_ready()
        wait_until(
            lambda: len(node.members()) == len(self.cluster.nodes),
            "no replaced member is left",
        )

    def await_level(self, level: int) -> None:
        """Wait until every node is at exactly this feature level."""
        nodes = self.cluster.nodes
        wait_until(
            lambda: all(node.status()["node"]["feature_level"] == level for node in nodes),
            f"the feature level is {level}",
        )

    def check_digests(self) -> None:
        """Assert that all nodes have the same state."""
        with Client(self.cluster.leader().url, self.data.secret) as client:
            index = client.begin_check()
            wait_until(
                lambda: client.check(index)["verdict"] != "computing",
                "all nodes have a digest",
                STATE_SCAN_SECONDS,
            )
            result = client.check(index)
        assert result["verdict"] == "equal", result
        print(f"digests match on {len(result['nodes'])} nodes at index {index}", flush=True)

    def check_data(self, *, after_restore: bool = False) -> None:
        """Assert that every node still returns the remembered data and history.

        :param after_restore: ignore login identities. A restore ends all logins, and the leader
            removes their identities at some point in the next minute.
        """
        for node in self.cluster.nodes:
            expected, actual = self._remembered, self._read_data(node)
            if after_restore:
                expected, actual = _without_logins(expected), _without_logins(actual)
            differences = lost(expected, actual)
            assert not differences, f"{node.name} returns different data: {differences}"

    def check(self) -> None:
        """Check the digests, the remembered data, and every recorded change."""
        self.check_digests()
        self.check_data()
        self.check_history()

    def check_history(self) -> None:
        """Assert that every node reports each recorded change correctly."""
        for node in self.cluster.nodes:
            self.history.check(node)

    def _read_data(self, node: Node) -> dict[str, Any]:
        changes = self.data.changes(node, upgrade_history.PREFIX)
        for change in changes.values():
            change.pop("Summary", None)  # a release may reword it
        return self.data.shown(node) | {"changes": changes}


def _major_version(python: str) -> int:
    code = "from importlib.metadata import version; print(version('kvorum-server'))"
    return int(subprocess.check_output([python, "-I", "-c", code], text=True).partition(".")[0])


def _without_logins(data: dict[str, Any]) -> dict[str, Any]:
    tokens = [token for token in data["acl/tokens"] if not token.get("AuthMethod")]
    return data | {"acl/tokens": tokens}
