"""The architecture's page names every file of the library that a write and a read enter."""

import asyncio
from typing import Any

import pytest

from raft import RaftConfig, RaftServer
from raft.testing.servers import Servers
from tests.support.walk import followed, unnamed

pytestmark = pytest.mark.slow

NOT_IN_A_NODE = "raft/transport/memory.py"
PATIENT = RaftConfig(election_timeout_ms=1_000, proposal_timeout_ms=60_000, disk_stall_ms=60_000)
"""Following the calls slows the servers down. This must cause no election and no timeout."""


async def write(server: RaftServer) -> None:
    """Write something."""
    await server.propose([b"something"])


async def read(server: RaftServer) -> None:
    """Wait until everything can be read that was written before."""
    await server.barrier()


@pytest.mark.parametrize("step", [write, read])
def test_the_page_names_every_file(step: Any) -> None:
    """From a follower to the leader and back."""

    async def scenario() -> None:
        async with Servers("ab", config=PATIENT) as servers:
            leader = await servers.led()
            follower = servers["b" if leader == "a" else "a"]
            await write(follower)
            with followed() as walk:
                await step(follower)
        files = [name for name in walk.files if name != NOT_IN_A_NODE]
        assert len(files) > 20
        assert unnamed(files, "docs/architecture.md") == []

    asyncio.run(scenario())
