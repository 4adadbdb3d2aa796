"""The history on real nodes, while leaders are killed and a node gets a snapshot."""

import json
import time
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import requests

from tests.support.cluster import REQUEST_SECONDS, Node, running
from tests.support.polling import wait_until

pytestmark = pytest.mark.processes

SHORT_LOG = {"KVORUM_RAFT_SNAPSHOT_THRESHOLD_ENTRIES": "10", "KVORUM_RAFT_TRAILING_ENTRIES": "0"}


def get(node: Node, path: str) -> Any:
    """Return a read's JSON response, retrying until the node is available."""

    def attempt() -> Any:
        answer = requests.get(node.url + path, timeout=REQUEST_SECONDS)
        return answer.ok and answer.json()

    return wait_until(attempt, f"{node.name} answers {path}")


def watch(node: Node, since: int, count: int) -> list[Any]:
    """Return the next changes under ``app/``."""
    found = []
    url = f"{node.url}/v1/watch?prefix=app/&since={since}"
    with requests.get(url, stream=True, timeout=REQUEST_SECONDS) as answer:
        for line in answer.iter_lines(chunk_size=None):
            if line.startswith(b"data: ") and "Keys" in (event := json.loads(line[6:])):
                found.append(event)
            if len(found) == count:
                break
    return found


def test_the_history_includes_the_very_first_write_to_a_new_cluster(tmp_path: Path) -> None:
    """A write sent before the first election is recorded, and old values are retained."""
    with running(tmp_path, 1) as cluster:
        (node,) = cluster.nodes
        node.kill()
        node.wipe()
        node.start()
        node.store("k", b"1")
        assert get(node, "/v1/history/k")["revisions"][0]["Address"] == "127.0.0.1"
        assert get(node, "/v1/retention")["Values"] == []


def test_all_nodes_list_the_same_history(tmp_path: Path) -> None:
    """Each write is listed once, a watcher that moves between the nodes misses none, and the leader
    trims a busy key without harm to the others.
    """
    with running(tmp_path, settings=SHORT_LOG) as cluster:
        leader = cluster.leader()
        seen = [{"Index": 0}]
        requests.put(f"{leader.url}/v1/retention", json={"Bytes": 65_536}, timeout=REQUEST_SECONDS)
        for round_ in range(2):
            lost = cluster.leader()
            lost.kill()
            node = next(member for member in cluster.nodes if member is not lost)
            for number in range(20):
                node.store("busy", b"%02d" % number * 2_500)
                node.store(f"app/{number % 4}", b"%d-%d" % (round_, number))
            lost.start()
            cluster.wait_ready()
            get(lost, "/v1/retention")
            seen += watch(lost, seen[-1]["Index"], 20)
        written = [b"%d-%d" % (round_, number) for round_ in range(2) for number in range(20)]
        assert [b64decode(change["Keys"][0]["New"]) for change in seen[1:]] == written
        wait_until(lambda: get(node, "/v1/retention")["UsedBytes"] <= 65_536, "the leader trims")
        assert any("installed a snapshot" in member.log() for member in cluster.nodes)
        for member in cluster.nodes:
            assert get(member, "/v1/changes?prefix=app/")["changes"] == seen[:0:-1]
            assert member.get("app/0", f"raw&at={seen[4]['Index']}").content == b"0-0"


def test_a_revert_that_races_with_an_append_never_leaves_a_gap(tmp_path: Path) -> None:
    """The append requires the item that the revert removes, so only one of them may succeed."""
    with running(tmp_path) as cluster, ThreadPoolExecutor(1) as pool:
        leader = cluster.leader()
        for number in range(30):
            node, path = cluster.nodes[number % 3], f"app/{number}/hosts"
            leader.store(f"{path}/0", b"a")
            leader.store(f"{path}/1", b"b")
            body = {"Index": get(leader, f"/v1/kv/{path}/1")[0]["ModifyIndex"]}
            revert = pool.submit(
                requests.post, f"{node.url}/v1/revert", json=body, timeout=REQUEST_SECONDS
            )
            time.sleep(number / 2000)  # vary which step of the revert the append lands in
            append = [
                {"KV": {"Verb": verb, "Key": f"{path}/{position}"}}
                for verb, position in (("get", 1), ("set", 2))
            ]
            appended = requests.put(f"{leader.url}/v1/txn", json=append, timeout=REQUEST_SECONDS)
            assert {appended.status_code, revert.result().status_code} == {200, 409}, number
