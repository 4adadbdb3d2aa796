"""Tests for detecting diverged replicas while a client is writing."""

import json
import subprocess
import sys
from typing import Any

import pytest
import requests

from raft.storage.dbapi import dbapi2
from service.domain.levels import FEATURE_LEVEL
from service.store.disk import page_checksums
from tests.support.cluster import Cluster, Node
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.timeout(180)]


def check(node: Node) -> tuple[int, dict[str, Any]]:
    """Run ``kvorum check`` against a node and return the exit code and result."""
    command = [
        sys.executable,
        "-P",
        "-m",
        "kvorum",
        "check",
        "--http-addr",
        node.url,
        "-o",
        "json",
    ]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert done.stdout, done.stderr
    return done.returncode, json.loads(done.stdout)


def test_a_new_cluster_reaches_the_highest_feature_level_automatically(shared: Cluster) -> None:
    for node in shared.nodes:
        told = wait_until(
            lambda node=node: (
                (found := node.status()["node"])["feature_level"] == FEATURE_LEVEL and found
            ),
            "the level is reached",
        )
        assert (told["feature_level_known"], told["feature_level_held_by"]) == (FEATURE_LEVEL, [])
        assert (
            f"kvorum_feature_level {FEATURE_LEVEL}.0"
            in requests.get(f"{node.url}/metrics", timeout=30).text
        )
    code, found = check(shared.nodes[0])
    assert (code, found["verdict"]) == (0, "equal"), found


def test_check_finds_a_changed_value_on_one_node(shared: Cluster) -> None:
    """A value is modified in a stopped follower's database, keeping the checksums valid.

    The check exits with 1 and identifies that node. An unreachable node doesn't count as a match.
    """
    follower = shared.followers()[0]
    leader = shared.leader()
    assert leader.put("colour", b"blue").text == "true"
    wait_until(
        lambda: follower.get("colour", "stale&raw").content == b"blue",
        "the follower has applied the write",
    )
    assert follower.terminate() == 0
    code, found = check(leader)
    assert (code, found["verdict"]) == (1, "incomplete")

    [state] = follower.data_dir.glob("state-*.db")
    connection = dbapi2.connect(state, isolation_level=None)
    connection.execute("UPDATE kv SET value = x'00' WHERE key = CAST('colour' AS BLOB)")
    (applied,) = connection.execute("SELECT applied_index FROM meta").fetchone()
    connection.close()
    page_checksums.seal(state, applied)
    follower.start()
    wait_until(follower.ready, "the follower is back")
    code, found = check(leader)
    follower.kill()
    follower.wipe()  # the next test needs equal states
    assert (code, found["verdict"]) == (1, "different"), found
    digests = [replica["sha256"] for replica in found["nodes"]]
    assert [
        replica["name"] for replica in found["nodes"] if digests.count(replica["sha256"]) == 1
    ] == [follower.name]
