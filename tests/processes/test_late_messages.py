"""Tests for delayed Raft messages."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests

from tests.support.cluster import Cluster, Node, running
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(180)]

TICK_MS = 100


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Three healthy nodes with a known tick."""
    with running(tmp_path, settings={"KVORUM_RAFT_TICK_MS": str(TICK_MS)}) as made:
        yield made


def call_to_lead(leader: Node, target: Node) -> None:
    """Request a leadership transfer to a node that was just paused, and let it fail."""
    answer = requests.post(f"{leader.url}/v1/cluster/transfer?to={target.name}", timeout=30)
    assert answer.headers["X-Kvorum-Outcome"] == "unknown", answer.text
    assert leader.put("after the transfer", b"1").text == "true"
    # The request is stale after a full election timeout. The leader counts ticks, so it can give up
    # as much as two ticks earlier. The pause must cover the difference.
    time.sleep(4 * TICK_MS / 1000)


def leadership(node: Node) -> tuple[int, str]:
    """Return a node's view of the term and leader."""
    status = node.status()["node"]
    return status["term"], status["leader"]


def test_a_node_paused_during_a_leadership_transfer_does_not_campaign_on_resuming(
    cluster: Cluster,
) -> None:
    """The term and leader are unchanged, even if the node was removed while paused."""
    leader = cluster.leader()
    target, removed = cluster.followers()
    before = leadership(leader)
    with target.paused():
        call_to_lead(leader, target)
    wait_until(lambda: target.get("after the transfer", "stale&raw").text == "1", "it follows")
    assert [leadership(node) for node in cluster.nodes] == [before] * 3
    with removed.paused():
        call_to_lead(leader, removed)
        url = f"{leader.url}/v1/cluster/members/{removed.name}"
        assert requests.delete(url, timeout=30).status_code == 200
    wait_until(lambda: "removed" in removed.unready_reason(), "it knows that it was removed")
    assert leader.put("still", b"there").text == "true"
    assert [leadership(node) for node in (leader, target)] == [before] * 2
