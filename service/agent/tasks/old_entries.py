"""Compacts the log after an upgrade to feature level 6, so that no node replays earlier entries.

Below that level, the effect of an entry can depend on the version of Python. A new member that
replayed such entries could reach another state than the others. It gets a snapshot instead.
"""

import asyncio
import logging
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from raft.errors import NodeStopped
from raft.runtime.server import RaftServer
from service.agent.machine import ObservedMachine
from service.domain.levels import FACTS_LEVEL
from service.store.reader import Reader
from service.store.rows import internal_values

log = logging.getLogger(__name__)

POLL_SECONDS = 1.0


async def compact(server: RaftServer, machine: ObservedMachine, data_dir: Path) -> None:
    """Wait for the upgrade, and then remove the earlier entries and snapshots from this node."""
    while machine.store.level < FACTS_LEVEL:  # noqa: ASYNC110 - there is no event for this
        await asyncio.sleep(POLL_SECONDS)
    with closing(Reader(data_dir)) as state:
        stored, _ = state.tables(partial(internal_values.find, internal_values.FACTS_SINCE))
    index = int(stored or 0)
    with suppress(NodeStopped):
        while server.status().boundary_index < index:
            # The pause lets the followers receive the entries, which saves them a snapshot.
            await asyncio.sleep(POLL_SECONDS)
            if await server.erase(index):
                log.info("the log no longer has entries from below feature level %d", FACTS_LEVEL)
