"""What the agent logs during a graceful shutdown."""

import logging

import pytest

from service.agent import raft_lifecycle
from tests.support.agent.agent_cluster import AgentCluster, wait_until_settled

pytestmark = pytest.mark.slow


async def test_single_node_shuts_down_without_a_warning(
    cluster: AgentCluster, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """There's no other voter to transfer leadership to."""
    caplog.set_level(logging.INFO, raft_lifecycle.__name__)
    node = await wait_until_settled(cluster.start(cluster.certificate("a"), name="a"))
    with monkeypatch.context() as patch:
        patch.setattr(raft_lifecycle, "DRAIN_TIMEOUT_SECONDS", 10.0)
        await node.stop()
    logged = [text for name, _, text in caplog.record_tuples if name == raft_lifecycle.__name__]
    assert logged == ["all requests drained, shutting down"]
