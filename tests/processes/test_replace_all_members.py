"""Tests for replacing every cluster member, one at a time, under write load."""

import pytest
import requests

from tests.support.cluster import Cluster, Node
from tests.support.load import await_checks, running_workloads
from tests.support.polling import wait_until
from tests.tools.chaos.record import Guarantee
from tests.tools.chaos.workloads import Equal, Keys, Writes

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.timeout(600)]

PATIENCE_SECONDS = 60.0


class ActiveNodes:
    """Tracks the active nodes as membership changes.

    :param urls: the nodes that clients use. New nodes are appended, and removed nodes stay listed.
    """

    def __init__(self, cluster: Cluster, urls: dict[str, str]) -> None:
        self.cluster = cluster
        self.urls = urls
        self.in_use = list(cluster.nodes)

    def await_voters(self) -> None:
        """Wait until the voters are exactly the active nodes."""
        wanted = {node.name: "voter" for node in self.in_use}
        wait_until(
            lambda: self.in_use[0].suffrages() == wanted,
            f"the voters are {sorted(wanted)}",
            PATIENCE_SECONDS,
        )

    def join(self, name: str, **settings: str) -> Node:
        """Start another node."""
        node = self.cluster.new_joining_node(
            name, ",".join(node.url for node in self.in_use), **settings
        )
        node.start()
        self.urls[name] = node.url
        return node

    def grow(self, name: str) -> None:
        """Add a voter."""
        node = self.join(name)
        wait_until(
            lambda: self.in_use[0].suffrages().get(name) == "voter",
            f"{name} votes",
            PATIENCE_SECONDS,
        )
        wait_until(node.ready, f"{name} is ready", PATIENCE_SECONDS)
        self.in_use.append(node)

    def replace(self, old: Node, name: str) -> None:
        """Replace a running node with a new one."""
        new = self.join(name, KVORUM_JOIN_AS="by-hand")
        wait_until(
            lambda: "waiting to be added" in new.unready_reason(), f"{name} waits", PATIENCE_SECONDS
        )
        rest = [node for node in self.in_use if node is not old]
        fields = {"name": name, "address": new.peer, "replaces": old.name}
        answer = requests.post(f"{rest[0].url}/v1/cluster/members", json=fields, timeout=30)
        assert answer.status_code == 200, answer.text
        wanted = {node.name for node in rest} | {name}
        wait_until(
            lambda: set(rest[0].suffrages()) == wanted,
            f"{name} has the place of {old.name}",
            PATIENCE_SECONDS,
        )
        self.in_use = [*rest, new]
        wait_until(
            lambda: "removed" in old.unready_reason(),
            f"{old.name} knows that it was removed",
            PATIENCE_SECONDS,
        )
        assert old.terminate() == 0

    def shrink(self, node: Node) -> None:
        """Remove a voter."""
        rest = [other for other in self.in_use if other is not node]
        answer = requests.delete(f"{rest[0].url}/v1/cluster/members/{node.name}", timeout=30)
        assert answer.status_code == 200, answer.text
        self.in_use = rest
        assert node.terminate() == 0


def test_replacing_every_node_under_load_loses_no_acknowledged_write(cluster: Cluster) -> None:
    """One node joins, a follower and the leader are replaced, and the last original node is
    removed.
    """
    leader = cluster.leader()
    follower, last = cluster.followers()
    with running_workloads(cluster, Keys, Writes, Equal) as run:
        changing = ActiveNodes(cluster, run.urls)
        changing.grow("n4")
        changing.replace(follower, "r1")
        changing.replace(leader, "r2")
        changing.await_voters()
        changing.shrink(last)
        changing.await_voters()
        await_checks(run, Guarantee.ONCE, 20)
        # The final checks query every node in the run's list. The clients have their own list.
        run.urls = {node.name: node.url for node in changing.in_use}
    assert list(run.urls) == ["n4", "r1", "r2"]
