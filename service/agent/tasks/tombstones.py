"""Removes old tombstones. The leader proposes a command that removes them, so every node removes
the same tombstones.

A tombstone is the record of a deleted key. It ensures that the index of a prefix does not decrease
after a deletion. Like Consul, kvorum keeps tombstones for about 15 minutes.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable

from raft.errors import RaftError
from raft.runtime.server import RaftServer
from service.domain.commands import ReapTombstones, encode

INTERVAL_SECONDS = 60.0
KEEP_INTERVALS = 15


async def run(server: RaftServer, data_index: Callable[[], int]) -> None:
    """Record the data index every minute. While this node leads, propose to remove all
    tombstones up to the index that was recorded 15 minutes ago. Runs until the task is cancelled.

    :param data_index: returns the data index of the last applied entry.
    """
    notes: deque[int] = deque()
    while True:
        await asyncio.sleep(INTERVAL_SECONDS)
        notes.append(data_index())
        if len(notes) <= KEEP_INTERVALS:
            continue
        up_to = notes.popleft()
        if server.leads:
            with contextlib.suppress(RaftError):  # the next command removes these, too
                await server.propose([encode(ReapTombstones(up_to))])
