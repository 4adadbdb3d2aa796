"""An outvoted node stops serving, and "Repair a mismatch" in the recovery guide repairs it."""

import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
import requests

from service.domain.levels import FEATURE_LEVEL
from service.store.dbapi import dbapi2
from service.store.disk import lineage, page_checksums
from tests.support.cluster import RELAXED_TIMEOUTS, Cluster, Node, running
from tests.support.polling import wait_until
from tests.tools.chaos.workloads.equal import OUTVOTED as LOGGED
from tests.tools.processes import upgrade

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.timeout(600)]

OUTVOTED = "differs from the majority's"


def kvorum(*words: object, at: str = "") -> subprocess.CompletedProcess[str]:
    """Run the CLI, optionally against the given addresses."""
    command = [sys.executable, "-P", "-m", "kvorum", *map(str, words)]
    command += ["--http-addr", at] if at else []
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)


def corrupt(node: Node, value: bytes) -> None:
    """Restart a node with a wrong value under valid checksums."""
    wait_until(lambda: node.get("limit", "stale&raw").text == "1000", "it has the value")
    assert node.terminate() == 0
    [state] = node.data_dir.glob("state-*.db")
    with closing(dbapi2.connect(state, isolation_level=None)) as connection:
        connection.execute("UPDATE kv SET value = ?", (value,))
        (applied,) = connection.execute("SELECT applied_index FROM meta").fetchone()
    page_checksums.seal(state, applied)
    node.start()
    wait_until(lambda: node.ready() or OUTVOTED in node.unready_reason(), "it restarts")


def await_confirmation(cluster: Cluster) -> None:
    """Compare the replicas until every node counts as evidence."""

    def is_confirmed() -> bool:
        done = kvorum("check", at=cluster.nodes[0].url)
        return not done.returncode and done.stdout.count(" log ") == len(cluster.nodes)

    wait_until(is_confirmed, "all replicas match")


def unhealthy(node: Node) -> list[str]:
    """Return the names of the members that autopilot calls unhealthy."""
    health = requests.get(f"{node.url}/v1/operator/autopilot/health", timeout=30).json()
    return sorted(server["Name"] for server in health["Servers"] if not server["Healthy"])


@pytest.mark.parametrize("count", [3, 5])
def test_the_guide_repairs_outvoted_nodes(tmp_path: Path, count: int) -> None:
    """With five nodes, two are wrong, and they mustn't pass the leadership back and forth."""
    with running(tmp_path, count) as cluster, ThreadPoolExecutor() as pool:
        wrong, correct = cluster.nodes[: count // 2], cluster.nodes[count // 2 :]
        everywhere = ",".join(node.url for node in cluster.nodes)
        cluster.leader().store("limit", b"1000")
        for number, node in enumerate(wrong):
            corrupt(node, b"900%d" % number)
        if wrong[0].ready():  # unless an automatic comparison came first
            kvorum("member", "transfer", wrong[0].name, at=correct[0].url)
        blocked = pool.submit(wrong[0].get, "limit", f"raw&index={2**62}&wait=10m", 120)

        assert kvorum("check", at=everywhere).returncode == 1
        for node in wrong:
            wait_until(lambda node=node: OUTVOTED in node.unready_reason(), "it's outvoted")
        assert blocked.result().status_code == 500
        wait_until(lambda: cluster.leader() in correct, "a correct node leads")
        wrong[0].kill()
        wrong[0].start()
        assert OUTVOTED in wait_until(wrong[0].unready_reason, "it restarts")
        for node in wrong:
            for query in ("raw", "stale", "cached", "consistency=available", "recurse"):
                reply = node.get("limit", query)
                assert (reply.status_code, OUTVOTED in reply.text) == (500, True)
                assert "leader" not in reply.text
            assert not requests.get(f"{node.url}/v1/snapshot?stale", timeout=30).ok
        assert kvorum("kv", "get", "limit", at=everywhere).stdout.strip() == "1000"
        assert OUTVOTED in kvorum("status", at=correct[0].url).stdout
        assert kvorum("check", at=correct[0].url).stdout.count(" outvoted ") == len(wrong)
        wait_until(
            lambda: unhealthy(correct[0]) == [node.name for node in wrong], "autopilot reports them"
        )

        for node in wrong:
            assert node.terminate() == 0
            assert kvorum("data", "set-aside", node.data_dir).returncode == 0
            node.start()
            wait_until(node.ready, "it rejoins")
            wait_until(
                lambda: list(correct[0].suffrages().values()) == ["voter"] * count, "it's a voter"
            )
        await_confirmation(cluster)
        wait_until(lambda: not unhealthy(correct[0]), "autopilot calls every node healthy")
        assert {node.get("limit", "stale&raw").text for node in cluster.nodes} == {"1000"}
        assert [node for node in cluster.nodes if LOGGED in node.log()] == wrong


def test_the_guide_repairs_the_first_node_and_a_learner(tmp_path: Path) -> None:
    """The first node has no ``join`` setting, and the learner never becomes a voter."""
    with running(tmp_path, 1, RELAXED_TIMEOUTS) as cluster:
        (first,) = cluster.nodes
        second = cluster.new_joining_node("n2", first.peer)
        cluster.new_joining_node("n3", first.peer)
        learner = cluster.new_joining_node("n4", second.peer, KVORUM_JOIN_AS="learner")
        cluster.start_all()
        roles = {"n1": "voter", "n2": "voter", "n3": "voter", "n4": "learner"}
        wait_until(lambda: second.suffrages() == roles, "the cluster has grown")
        cluster.leader().store("limit", b"1000")
        cluster.transfer_leadership(second)
        first.environ |= {"KVORUM_INITIAL_CLUSTER": "", "KVORUM_JOIN": second.peer}
        for node in (first, learner):
            assert node.terminate() == 0
            assert kvorum("data", "set-aside", node.data_dir).returncode == 0
            node.start()
            wait_until(node.ready, "it rejoins")
            wait_until(lambda: second.suffrages() == roles, "it has its former role")
            assert node.get("limit", "stale&raw").text == "1000"


def test_healthy_nodes_are_never_outvoted(tmp_path: Path) -> None:
    """Simultaneous checks, a restore, and a Raft snapshot leave all replicas matching."""
    with running(tmp_path) as cluster, ThreadPoolExecutor() as pool:
        url = cluster.leader().url
        cluster.leader().store("limit", b"1000")
        assert kvorum("snapshot", "save", tmp_path / "saved", at=url).returncode == 0
        checks = pool.map(lambda node: kvorum("check", at=node.url), cluster.nodes * 4)
        assert kvorum("snapshot", "restore", tmp_path / "saved", "--yes", at=url).returncode == 0
        assert [done.stderr for done in checks if done.returncode] == []

        follower = cluster.kill_follower()
        cluster.leader().store("secret", b"1")
        assert kvorum("purge", "secret", "--yes", at=url).returncode == 0
        wait_until(lambda: "are erased from" in cluster.leader().log(), "the log is compacted")
        cluster.start_all()
        wait_until(lambda: "installed a snapshot" in follower.log(), "it gets a Raft snapshot")
        await_confirmation(cluster)
        assert (follower.data_dir / lineage.FILE_NAME).read_text().split()[1] == "0"
        assert not any(LOGGED in node.log() for node in cluster.nodes)


def test_no_node_is_outvoted_during_an_upgrade(tmp_path: Path) -> None:
    """The replicas are compared after each restart, and across the rise in the feature level."""
    old = upgrade.install(upgrade.previous_release((upgrade.TOP / "CHANGELOG.md").read_text()))
    cluster = Cluster(tmp_path, settings=RELAXED_TIMEOUTS)

    def write_and_compare() -> int:
        leader = cluster.leader()
        leader.store("app/limit", b"%d" % time.monotonic_ns())
        wait_until(lambda: leader.put("app/lease", b"1", "ttl=1h").ok, "a key gets a TTL")
        assert leader.compare_replicas() == "equal"
        return int(leader.status()["node"]["feature_level"])

    try:
        for node in cluster.nodes:
            node.python = old
        cluster.start_all()
        for node in cluster.nodes:
            assert write_and_compare() == upgrade.version_of(old).level
            assert node.terminate() == 0
            node.python = sys.executable
            cluster.start_all()
        wait_until(lambda: write_and_compare() == FEATURE_LEVEL, "the level rises")
        write_and_compare()
        await_confirmation(cluster)
    finally:
        cluster.kill_all()
    assert not any(LOGGED in node.log() for node in cluster.nodes)
