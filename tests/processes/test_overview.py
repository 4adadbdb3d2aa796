"""The overview and the event stream of real nodes, from a healthy cluster to a lost quorum."""

import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import requests

from kvorum.cli.main import run
from tests.support.cluster import Cluster, Node
from tests.support.polling import WAIT_TIMEOUT_SECONDS, wait_until
from tests.support.schemas import mismatches, ref

pytestmark = [pytest.mark.processes, pytest.mark.slow]


class Watcher:
    """Reads the event stream of a node."""

    def __init__(self, response: requests.Response) -> None:
        self.events: list[dict[str, Any]] = []
        self._lines = response.iter_lines(chunk_size=None)

    def until(self, condition: Callable[[dict[str, Any]], object]) -> dict[str, Any]:
        """Return the next overview for which a condition holds."""
        deadline = time.monotonic() + WAIT_TIMEOUT_SECONDS
        while True:
            line = json.loads(next(self._lines))
            assert list(mismatches(line, {"anyOf": [ref("Overview"), ref("RaftEvents")]})) == []
            self.events += line.get("events", [])
            if line["type"] == "overview" and condition(line):
                return line
            assert time.monotonic() < deadline, (line, self.events[-20:])

    def saw(self, **fields: object) -> bool:
        """Whether an event with these fields has arrived."""
        return any(fields.items() <= event.items() for event in self.events)


def is_watched(node: Node) -> bool:
    """Return whether a node is recording events or polling its peers."""
    return "ui_watched 1.0" in requests.get(f"{node.url}/metrics", timeout=30).text


def shows_election(watcher: Watcher, other: Node) -> bool:
    """Return whether a vote and an event unique to ``other`` have arrived. If not, trigger them."""
    if watcher.saw(kind="vote", granted=True) and watcher.saw(kind="leader", node=other.name):
        return True
    requests.post(f"{other.url}/v1/cluster/transfer", timeout=WAIT_TIMEOUT_SECONDS)
    return False


def knows_of_outage(node: Node, witness: Node) -> bool:
    """Return whether a node's overview shows a past outage of ``witness``."""
    if not node.ready():
        return False
    overview = requests.get(f"{node.url}/v1/cluster/overview", timeout=30).json()
    assert list(mismatches(overview, ref("Overview"))) == []
    return any(event.get("over") and event["node"] == witness.name for event in overview["events"])


def test_one_node_shows_state_and_traffic_of_all_nodes(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """This also works without a quorum. Collection stops when the client disconnects."""
    cluster = Cluster(tmp_path, settings={"KVORUM_START_COMMAND": "start NODE"})
    try:
        cluster.start_all()
        assert not any(map(is_watched, cluster.nodes))
        seen, other, third = cluster.nodes
        wait_until(lambda: other.put("a", b"v").ok, "a write succeeds")
        for node in cluster.nodes:
            members = requests.get(f"{node.url}/v1/cluster/members?stale", timeout=30).json()
            assert list(mismatches(members, ref("Members"))) == []
            assert list(mismatches(node.status(), ref("Status"))) == []
        url = f"{seen.url}/v1/cluster/events"
        with requests.get(url, stream=True, timeout=WAIT_TIMEOUT_SECONDS) as response:
            watcher = Watcher(response)
            urls = [node.url for node in cluster.nodes]
            watcher.until(lambda view: [node["url"] for node in view["nodes"]] == urls)
            watcher.until(lambda view: {node["health"] for node in view["nodes"]} == {"healthy"})
            watcher.until(lambda _: is_watched(other) and watcher.saw(kind="heartbeat"))
            watcher.until(lambda _: shows_election(watcher, other))

            third.kill()
            view = watcher.until(lambda view: "running on two of three" in view["summary"])
            assert view["problems"][0]["command"] == f"start {third.name}"
            assert [node["url"] for node in view["nodes"]] == urls

            overview = f"{seen.url}/v1/cluster/overview"
            watcher.until(
                lambda _: any(
                    point["writes"] and point["write_p99_ms"]
                    for point in requests.get(overview, timeout=30).json()["traffic"]["points"]
                )
            )
            other.kill()
            watcher.until(lambda view: view["state"] == "no-quorum")
            watcher.until(lambda _: watcher.saw(kind="pre-vote-request", node=seen.name))

        tree = f"{seen.url}/v1/ui/tree"
        wait_until(lambda: requests.get(tree, timeout=30).json()["stale"], "the tree is stale")
        wait_until(lambda: len(seen.status()["problems"]) == 3, "the status has the problems")
        run(["status", "--http-addr", seen.url])
        assert f"has stopped, start it.\n  start {other.name}\n" in capsys.readouterr().out
        wait_until(lambda: not is_watched(seen), "the node stops watching")
        other.start()
        wait_until(lambda: knows_of_outage(other, seen), "a restarted node tells of the outage")
        assert "Traceback" not in seen.log()
    finally:
        cluster.kill_all()
