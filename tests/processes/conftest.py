"""Fixtures that run real clusters on localhost.

Starting a node takes seconds, so prefer ``shared`` to ``cluster``.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest
import requests

from tests.support.acl_cluster import AclCluster
from tests.support.cluster import RELAXED_TIMEOUTS, REQUEST_SECONDS, Cluster, running
from tests.support.polling import wait_until


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Start a fresh three-node cluster."""
    with running(tmp_path) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def module_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Start the module-scoped cluster behind :func:`shared`."""
    with running(tmp_path_factory.mktemp("shared")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def with_acls(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AclCluster]:
    """Start a three-node, default-deny cluster. Keys persist between a module's tests."""
    cluster = AclCluster(tmp_path_factory.mktemp("acls"), RELAXED_TIMEOUTS)
    try:
        cluster.start_all()
        yield cluster
    finally:
        cluster.kill_all()


@pytest.fixture
def shared(module_cluster: Cluster) -> Cluster:
    """Reset the module's shared cluster to three healthy voters with no keys and empty logs.

    A test may leave nodes stopped or wiped, since they're restarted for the next one. To save time,
    put the test that stops the most nodes last.
    """
    cluster = module_cluster
    first = module_cluster.nodes[0]

    def all_vote() -> bool:
        voters = {member["id"] for member in first.members() if member["suffrage"] == "voter"}
        return voters == {node.status()["node"]["id"] for node in cluster.nodes}

    cluster.start_all()
    wait_until(all_vote, "exactly these nodes vote")
    url = f"{first.url}/v1/kv/?recurse"
    wait_until(lambda: requests.delete(url, timeout=REQUEST_SECONDS), "the keys are deleted")
    for node in cluster.nodes:
        node.log_path.write_bytes(b"")
    return cluster
