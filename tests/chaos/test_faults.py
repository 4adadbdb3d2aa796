"""Tests for how the chaos test injects faults."""

from random import Random
from unittest.mock import Mock, call

import pytest

from tests.support.containers import ClusterError
from tests.tools.chaos import cluster, faults

PAUSE = call("pause", "chaos-node1")


def target() -> faults.FaultTarget:
    nodes = cluster.Cluster("chaos", {"node1": 8501})
    return faults.FaultTarget(nodes, "node1", [], Random(1), await_ready=Mock())


def test_pause_is_retried_until_the_container_freezes(monkeypatch: pytest.MonkeyPatch) -> None:
    docker = Mock(side_effect=[ClusterError("unable to freeze"), "", ""])
    monkeypatch.setattr(cluster, "docker", docker)
    assert list(faults.pause(target())) == ["node1 is paused"]
    assert docker.mock_calls == [PAUSE, PAUSE, call("unpause", "chaos-node1")]


def test_pause_fails_if_the_container_never_freezes(monkeypatch: pytest.MonkeyPatch) -> None:
    docker = Mock(side_effect=ClusterError("container is not running"))
    monkeypatch.setattr(cluster, "docker", docker)
    with pytest.raises(ClusterError, match="not running"):
        next(faults.pause(target()))
    assert docker.mock_calls == [PAUSE] * cluster.PAUSE_ATTEMPTS
