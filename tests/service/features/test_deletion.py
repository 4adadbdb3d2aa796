"""A cluster still starts and passes the core tests with any one feature deleted."""

import os
import re
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import consul
import pytest

from service.domain.levels import FEATURE_LEVEL
from tests.processes import test_check, test_cluster, test_idempotency, test_python_clients
from tests.support.cluster import Cluster, Node, running
from tests.support.polling import wait_until

SERVICE = Path(__file__).parents[3] / "service"
FEATURES = sorted(path.parent.name for path in SERVICE.glob("features/*/__init__.py"))
LISTS = ("routes.py", "state.py", "tasks.py")
WITNESS = """
import os

with open(os.path.join(os.path.dirname(__file__), "importers"), "a") as file:
    file.write(f"{os.getpid()}\\n")
"""
"""Code added to the package copy to record the PID of each process that imports it."""


def depends_on(feature: str, other: str) -> bool:
    """Return whether a feature imports another one, or queries its table."""
    code = "".join(path.read_text() for path in SERVICE.glob(f"features/{feature}/**/*.py"))
    is_imported = bool(re.search(rf"from service\.features\.{other}\b", code))
    return is_imported or (feature, other) == ("history", "ttl")  # an undo restores deadlines


def with_dependents(feature: str) -> set[str]:
    """Return a feature and all features that depend on it."""
    found = [feature]
    for needed in found:
        found.extend(
            other for other in FEATURES if other not in found and depends_on(other, needed)
        )
    return set(found)


def copy_without(features: set[str], directory: Path) -> Path:
    """Copy the ``service`` package without the given features' directories and registrations."""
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


@contextmanager
def running_without(features: set[str], tmp_path: Path, count: int) -> Iterator[Cluster]:
    """Run nodes without the given features, and check that no background task fails."""
    copy = copy_without(features, tmp_path / "code")
    paths = filter(None, (str(copy.parent), os.environ.get("PYTHONPATH")))
    with running(tmp_path, count, {"PYTHONPATH": os.pathsep.join(paths)}) as made:
        importers = set(map(int, (copy / "importers").read_text().split()))
        for node in made.nodes:
            # A web worker is a fork of gunicorn's main process, and inherits its imports.
            assert set(node.pids()) - set(node.worker_pids()) <= importers
        yield made
        assert not any("Traceback" in node.log() for node in made.nodes)


@pytest.mark.processes
@pytest.mark.slow
@pytest.mark.parametrize("feature", FEATURES)
def test_node_works_with_any_one_feature_deleted(feature: str, tmp_path: Path) -> None:
    """The remaining features start, and keys, sessions, locks and transactions work."""
    with running_without(with_dependents(feature), tmp_path, 1) as cluster:
        use_the_core(cluster.nodes * 3)


@pytest.mark.processes
@pytest.mark.slow
def test_cluster_works_with_all_features_deleted(tmp_path: Path) -> None:
    """This covers replication, write retries, digest comparison, and leader changes."""
    assert "events" in FEATURES
    with running_without(set(FEATURES), tmp_path, 3) as cluster:
        test_check.test_a_new_cluster_reaches_the_highest_feature_level_automatically(cluster)
        use_the_core([cluster.leader(), *cluster.followers()])
        test_idempotency.test_concurrent_duplicates_apply_once(cluster)
        test_cluster.test_a_stopping_leader_answers_blocking_queries_and_transfers_leadership(
            cluster
        )


def use_the_core(nodes: list[Node]) -> None:
    """Run py-consul's tests with one client for each of three nodes."""
    wait_until(lambda: nodes[0].status()["node"]["feature_level"] == FEATURE_LEVEL, "the level")
    with ExitStack() as stack:
        clients = []
        for node in nodes:
            clients.append(consul.Consul("127.0.0.1", int(node.url.rpartition(":")[2])))
            stack.callback(clients[-1].http.close)
        test_python_clients.test_py_consul_reads_and_writes_keys(clients)
        test_python_clients.test_py_consul_uses_sessions_and_locks(clients)
        test_python_clients.test_py_consul_runs_atomic_transactions(clients)
        test_python_clients.test_py_consul_blocking_query_wakes_on_a_write(clients)
