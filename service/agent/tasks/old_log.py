"""Compacts a Raft log from an older release, so that empty nodes get a current snapshot instead.

Followers do this too, since any of them can become the leader. See docs/design/storage.md.
"""

import asyncio
import logging
import sys
from contextlib import closing

from raft.core.model import EntryKind
from raft.ports.storage import SnapshotStore
from raft.runtime.server import RaftServer
from service.domain.levels import BASELINE
from service.errors import DataTooOld
from service.store import baseline, file_format
from service.store.machine import KvMachine

log = logging.getLogger(__name__)

RETRY_SECONDS = 5.0


async def compact(server: RaftServer, state: KvMachine, snapshots: SnapshotStore) -> None:
    """Discard applied entries and stored Raft snapshots if an empty node would reject them."""
    if state.is_blank:
        return  # the log may be the only copy of the data
    if not (_has_old_entries(server) or await asyncio.to_thread(_has_old_snapshot, snapshots)):
        return
    index = server.status().applied_index
    while not await server.erase(index):  # noqa: ASYNC110 - there is no event for this
        await asyncio.sleep(RETRY_SECONDS)
    log.info("compacted the Raft log, which had data from an older release")


def _has_old_entries(server: RaftServer) -> bool:
    raft_log = server.driver.node.state.log
    if raft_log.first_index > 1:
        return False  # an empty node already starts from a snapshot
    for entry in raft_log.entries_from(1, sys.maxsize):
        if entry.kind is EntryKind.COMMAND:
            try:
                baseline.check_first_command(entry.index, entry.data)
            except DataTooOld:
                return True
            break
    return False


def _has_old_snapshot(snapshots: SnapshotStore) -> bool:
    if (snapshot := snapshots.latest()) is None:
        return False
    with closing(snapshot):
        level = file_format.level_in_header(snapshot.read_at(0, file_format.HEADER.size))
    return level is not None and level < BASELINE
