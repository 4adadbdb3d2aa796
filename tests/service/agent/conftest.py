"""In-process clusters for the agent's async tests."""

import asyncio
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from raft.testing.servers import Servers
from service.agent.membership import removal, trust
from tests.support.agent.agent_cluster import SECONDS, AgentCluster
from tests.support.agent.membership_cluster import MembershipCluster
from tests.support.event_loops import other_tasks


@pytest.fixture
def anyio_backend(request: pytest.FixtureRequest) -> tuple[str, dict[str, Any]]:
    """Run complete agents on uvloop, as in production."""
    return "asyncio", {"use_uvloop": "cluster" in request.fixturenames}


@pytest.fixture
async def cluster(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[AgentCluster]:
    """An empty cluster. Any agents that the test starts in it are stopped afterward."""
    monkeypatch.setattr(trust, "POLL_SECONDS", 0.05)
    monkeypatch.setattr(removal, "INTERVAL_SECONDS", 0.1)
    monkeypatch.setattr("service.agent.raft_lifecycle.DRAIN_TIMEOUT_SECONDS", 0.1)
    # tmp_path can be too long for Unix sockets.
    with tempfile.TemporaryDirectory() as directory:
        cluster = AgentCluster(Path(directory))
        yield cluster
        await asyncio.gather(*(node.stop() for node in cluster.nodes))
        # Agents don't await the tasks they cancel, which may still be closing sockets.
        if remaining := other_tasks():
            await asyncio.wait(remaining, timeout=SECONDS)


@pytest.fixture
async def membership() -> AsyncIterator[MembershipCluster]:
    """Three Raft servers that have elected a leader."""
    async with Servers("abc") as servers:
        await servers.wait_for_leader()
        yield MembershipCluster(servers)
