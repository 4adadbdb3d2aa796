"""Real nodes keep their names, find each other by a host name, and report missing members."""

import subprocess
import sys
from pathlib import Path

import pytest
import requests
from prometheus_client.parser import text_string_to_metric_families

from service.api.monitoring.metric_names import METRICS, PREFIX
from tests.support.cluster import Cluster, Node, running
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(300)]


def metrics(node: Node) -> str:
    """The text of ``/metrics``."""
    return requests.get(f"{node.url}/metrics", timeout=30).text


def kvorum(node: Node, *arguments: str) -> tuple[int, str]:
    """Run a command. Return its exit code and all of its output."""
    argv = [sys.executable, "-m", "kvorum", *arguments, "--http-addr", node.url]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr


def test_a_node_keeps_its_name_on_a_new_host(tmp_path: Path) -> None:
    """Without a configured name, the node uses the name in its data directory."""
    with running(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        node.terminate()
        del node.environ["KVORUM_NAME"], node.environ["KVORUM_INITIAL_CLUSTER"]
        cluster.start_all()
        assert node.status()["node"]["name"] == "n1"


@pytest.mark.slow
def test_nodes_form_a_cluster_through_dns_discovery(tmp_path: Path) -> None:
    """With the system's resolver, the node behind the name forms a cluster, and the other joins."""
    cluster = Cluster(tmp_path, 2)
    first, second = cluster.nodes
    name = first.peer.replace("127.0.0.1", "localhost")
    for node in cluster.nodes:
        node.environ |= {
            "KVORUM_INITIAL_CLUSTER": "",
            "KVORUM_DISCOVER": name,
            "KVORUM_EXPECT": "1",
        }
    try:
        second.start()
        wait_until(
            lambda: first.peer in requests.get(f"{second.url}/readyz", timeout=30).text,
            "/readyz names the silent address",
        )
        first.start()
        cluster.wait_ready()
        assert [member["name"] for member in second.members()] == ["n1", "n2"]
    finally:
        cluster.kill_all()


@pytest.mark.slow
def test_log_readyz_metrics_and_cli_name_the_missing_nodes(shared: Cluster) -> None:
    leader = shared.leader()
    first, second = shared.followers()
    names = {family.name for family in text_string_to_metric_families(metrics(leader))}
    expected = [name for name in METRICS if not name.startswith(("backup_", "redis_"))]
    assert names == {PREFIX + name.removesuffix("_total") for name in expected}

    first.kill()
    missing = [f"{node.name} at {node.peer} has been unreachable since" for node in (first, second)]
    wait_until(lambda: missing[0] in leader.log(), "the leader logs the missing node")
    lines = (f'kvorum_peer_reachable{{peer="{first.name}"}} 0.0', "kvorum_raft_spare_voters 0.0")
    wait_until(lambda: all(line in metrics(leader) for line in lines), "the metrics show it")
    assert kvorum(leader, "status")[0] == 10

    second.kill()
    wait_until(lambda: missing[1] in leader.unready_reason(), "/readyz names the missing node")
    for command, expected in (("status", 11), ("kv get a", 1), ("member list", 1)):
        code, output = kvorum(leader, *command.split())
        assert code == expected, output
        assert all(text in output for text in missing), output

    second.wipe()
    second.start()
    wait_until(
        lambda: "with an empty disk" in leader.unready_reason(), "an empty node is still missing"
    )
