"""Detects that another program has deleted, replaced, or overwritten the node's files.

Writes catch some of these changes, but an idle node has to poll.
"""

import asyncio
from collections.abc import Callable

from raft.errors import StorageError
from raft.runtime.server import RaftServer
from raft.storage.sqlite import SqliteLog
from service.agent.machine import ObservedMachine
from service.process.polling import until_next

POLL_SECONDS = 2.0


def check(store: SqliteLog, machine: ObservedMachine) -> None:
    """Verify that a restart would find the log and state that the node is using.

    :raises StorageDetached: if a file was deleted or replaced.
    :raises StorageCorrupt: if the state was overwritten.
    """
    store.check_in_place()
    machine.check_in_place()


async def watch(
    store: SqliteLog, machine: ObservedMachine, server: RaftServer, scrub: Callable[[str], None]
) -> None:
    """Stop the Raft server once :func:`check` fails.

    :param scrub: called with a reason to request verification of all state checksums.
    """
    try:
        while True:
            await asyncio.sleep(until_next(POLL_SECONDS))
            await asyncio.to_thread(check, store, machine)
            if await asyncio.to_thread(machine.store.was_touched):
                scrub("the state file's modification time changed unexpectedly")
    except StorageError as error:
        server.driver.fail(error)
