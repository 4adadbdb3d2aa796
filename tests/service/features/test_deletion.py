"""With any one feature deleted, a cluster starts and passes tests of the core."""

import os
import re
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import consul
import pytest

from tests.processes import test_check, test_cluster, test_idempotency, test_python_clients
from tests.support.cluster import Cluster, running

SERVICE = Path(__file__).parents[3] / "service"
FEATURES = sorted(path.parent.name for path in SERVICE.glob("features/*/__init__.py"))
LISTS = ("routes.py", "state.py", "tasks.py")
WITNESS = """
import os

with open(os.path.join(os.path.dirname(__file__), "importers"), "a") as file:
    file.write(f"{os.getpid()}\\n")
"""
"""Added to the copy, so that each process that imports the copy records its id."""


def with_dependents(feature: str) -> set[str]:
    """A feature, and all features that build on it."""
    found = {feature}
    for other in FEATURES:
        code = "".join(path.read_text() for path in SERVICE.glob(f"features/{other}/**/*.py"))
        if other != feature and re.search(rf"from service\.features\.{feature}\b", code):
            found |= with_dependents(other)
    return found


def copy_without(features: set[str], directory: Path) -> Path:
    """Copy the package ``service``. Delete the folders of features and their list entries."""
    copy = shutil.copytree(SERVICE, directory / "service", ignore=shutil.ignore_patterns("build"))
    for feature in features:
        shutil.rmtree(copy / "features" / feature)
        entry = re.compile(
            rf"^(from service\.features\.{feature} | +{feature}\.).*\n", re.MULTILINE
        )
        for path in (copy / "features" / name for name in LISTS):
            path.write_text(entry.sub("", path.read_text()))
    with (copy / "__init__.py").open("a") as file:
        file.write(WITNESS)
    return copy


@pytest.fixture
def cluster(feature: str, tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes that run a copy of the code without the feature."""
    copy = copy_without(with_dependents(feature), tmp_path / "code")
    paths = filter(None, (str(copy.parent), os.environ.get("PYTHONPATH")))
    with running(tmp_path, settings={"PYTHONPATH": os.pathsep.join(paths)}) as made:
        importers = set(map(int, (copy / "importers").read_text().split()))
        for node in made.nodes:
            # A web worker is a fork of gunicorn's main process, and inherits its imports.
            assert set(node.pids()) - set(node.worker_pids()) <= importers
        yield made


def test_the_features_are_found() -> None:
    """Otherwise the next test would pass without a case."""
    assert "events" in FEATURES


@pytest.mark.processes
@pytest.mark.slow
@pytest.mark.parametrize("feature", FEATURES)
def test_core_works_with_any_feature_deleted(cluster: Cluster) -> None:
    """Keys, sessions, locks, transactions, blocking queries, repeated writes, the comparison of
    states and a change of the leader work, and no task fails.
    """
    test_check.test_a_new_cluster_rises_to_its_feature_level(cluster)
    test_cluster.test_any_node_takes_any_request(cluster)
    with ExitStack() as stack:
        clients = []
        for node in (cluster.leader(), *cluster.followers()):
            clients.append(consul.Consul("127.0.0.1", int(node.url.rpartition(":")[2])))
            stack.callback(clients[-1].http.close)
        test_python_clients.test_py_consul_reads_and_writes_keys(clients)
        test_python_clients.test_py_consul_uses_sessions_and_locks(clients)
        test_python_clients.test_py_consul_runs_atomic_transactions(clients)
        test_python_clients.test_py_consul_blocking_query_wakes_on_a_write(clients)
    test_idempotency.test_concurrent_duplicates_apply_once(cluster)
    test_cluster.test_stop_answers_waiting_queries_and_hands_over(cluster)
    for node in cluster.nodes:
        assert "Traceback" not in node.log()
