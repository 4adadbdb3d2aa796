"""Messages that reach a node late, and connections that fail while nothing is written."""

import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import requests

from tests.support.cluster import Cluster, Node, wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(180)]

FIRST_ENTRIES = 5
"""A new cluster writes these entries by itself, some of them after it is ready: the leader's first
entry, the feature level, the ACL switch, the autopilot settings and the list of servers.
"""
TICK_MS = 200
# With these settings, a busy machine does not cause an election.
TIMING = {
    "KVORUM_RAFT_TICK_MS": str(TICK_MS),
    "KVORUM_RAFT_HEARTBEAT_MS": str(TICK_MS),
    "KVORUM_RAFT_ELECTION_TIMEOUT_MS": str(10 * TICK_MS),
}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Three healthy nodes with a long election timeout."""
    made = Cluster(tmp_path, settings=TIMING)
    try:
        made.start_all()
        yield made
    finally:
        made.kill_all()


@contextmanager
def paused(node: Node) -> Iterator[None]:
    """Let the agent of a node stand still. What is sent to it waits in its sockets."""
    agent = node.agent_pid()
    os.kill(agent, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(agent, signal.SIGCONT)


def call_to_lead(leader: Node, target: Node) -> None:
    """Ask the leader to hand over to a node that was paused a moment ago; nothing comes of it."""
    answer = requests.post(f"{leader.url}/v1/cluster/transfer?to={target.name}", timeout=30)
    assert answer.headers["X-Kvorum-Outcome"] == "unknown", answer.text
    assert leader.put("after the transfer", b"1").text == "true"
    # The call is late after a whole election timeout. The leader counts ticks, so it can give up
    # as much as two ticks earlier. The pause must cover the difference.
    time.sleep(2 * TICK_MS / 1000)


def leadership(node: Node) -> tuple[int, str]:
    """The term and the leader as a node knows them."""
    status = node.status()["node"]
    return status["term"], status["leader"]


def test_a_late_call_to_lead_is_ignored(cluster: Cluster) -> None:
    """A node that is called to lead while it is paused does not campaign when it goes on.

    Neither does one that was removed meanwhile. The term and the leader stay what they were.
    """
    leader = cluster.leader()
    target, removed = cluster.followers()
    before = leadership(leader)
    with paused(target):
        call_to_lead(leader, target)
    wait_until(lambda: target.get("after the transfer", "stale&raw").text == "1", "it follows")
    assert [leadership(node) for node in cluster.nodes] == [before] * 3
    with paused(removed):
        call_to_lead(leader, removed)
        url = f"{leader.url}/v1/cluster/members/{removed.name}"
        assert requests.delete(url, timeout=30).status_code == 200
    wait_until(lambda: "removed" in removed.unready(), "it knows that it was removed")
    assert leader.put("still", b"there").text == "true"
    assert [leadership(node) for node in (leader, target)] == [before] * 2


def test_an_idle_follower_is_served_again(cluster: Cluster) -> None:
    """After its connections have failed, a follower is in ``replicate`` again without any write."""
    leader = cluster.leader()
    follower = cluster.followers()[0]

    def index_in(state: str) -> int:
        """The last index of the log, if the follower has all entries and is in this state."""
        status = leader.status()
        [peer] = [peer for peer in status["peers"] if peer["name"] == follower.name]
        last_index: int = status["node"]["last_index"]
        return last_index if (peer["state"], peer["match_index"]) == (state, last_index) else 0

    wait_until(lambda: index_in("replicate") >= FIRST_ENTRIES, "the cluster is idle")
    with paused(follower):
        before = wait_until(lambda: index_in("probe"), "the leader can't reach it")
    assert wait_until(lambda: index_in("replicate"), "the leader serves it again") == before
