"""Life cycle management for the cluster being fuzzed."""

import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from tests.support.cluster import Cluster
from tests.support.polling import WaitTimeout
from tests.tools.fuzz.checker import ClusterChecker, InvariantViolation
from tests.tools.fuzz.inputs import Input
from tests.tools.fuzz.sender import BatchResult, Sender

MANAGEMENT = "99999999-0000-4000-8000-000000000000"
"""The management token's secret."""
ACL = {"KVORUM_ACL_ENABLED": "true", "KVORUM_ACL_INITIAL_MANAGEMENT": MANAGEMENT}
"""Anonymous requests can still do everything but manage ACLs, so the checker needs no token."""
SETTINGS = {"KVORUM_RAFT_SNAPSHOT_THRESHOLD_ENTRIES": "4096", "KVORUM_RAFT_TRAILING_ENTRIES": "512"}
"""Low thresholds that make nodes compact their logs between restarts."""


class FuzzCluster:
    """Three nodes on loopback, in a temporary directory.

    :param acl: whether to enable ACLs.
    """

    def __init__(self, *, acl: bool) -> None:
        self._settings = SETTINGS | (ACL if acl else {})

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            made = tempfile.TemporaryDirectory(prefix="kvorum-fuzz-")
            self.cluster = Cluster(
                Path(stack.enter_context(made)),
                settings=self._settings | {"KVORUM_PEER_TLS": "off"},
                secure=False,
            )
            stack.callback(self.cluster.stop_all)
            self.cluster.start_all()
            self.judge = ClusterChecker(self.cluster)
            self.sender = Sender(self.cluster, self.judge.facts, lambda: self.judge.lives)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def take(self, inputs: Sequence[Input]) -> BatchResult:
        """Send inputs, then check the cluster.

        :raises InvariantViolation: if an invariant is violated.
        """
        sent = self.sender.send(inputs)
        self.judge.check()
        return sent

    def restart(self, *, kill: bool) -> None:
        """Restart all nodes simultaneously, then check the cluster.

        :param kill: whether to skip the graceful shutdown.
        :raises InvariantViolation: if the cluster doesn't recover.
        """
        for node in self.cluster.nodes:
            if kill:
                node.kill()
            elif node.process is not None:
                node.process.terminate()
        for node in self.cluster.nodes:
            node.wait()
        try:
            self.cluster.start_all()
        except WaitTimeout as error:
            raise InvariantViolation(f"after a restart: {error}") from error
        self.judge.begin()
        self.judge.check()
