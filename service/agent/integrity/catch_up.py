"""Tracks whether a node that started with an empty state has caught up with its cluster.

A partly filled state looks just like a complete one after a restart, so a file records the log
index at which the node caught up. The file is empty until then. It holds an index rather than a
flag because the state isn't synced on every write, and a power failure can roll it back.

A state that has data but no such file comes from a level 6 release, and counts as caught up.
"""

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path

from raft.errors import RaftError, StorageError
from raft.runtime.server import RaftServer
from raft.storage.failures import translate_os_error
from service.process.files import replace_file
from service.store.machine import KvMachine

FILE_NAME = "catch-up-index"
RETRY_SECONDS = 0.05

log = logging.getLogger(__name__)


class CatchUp:
    """The progress of a node's initial catch-up. Create it before Raft applies any entries.

    :param commit_index: the commit index stored in the node's own log.
    :raises StorageError: if the file can't be read or written.
    """

    def __init__(self, data_dir: Path, state: KvMachine, commit_index: int) -> None:
        self._path = data_dir / FILE_NAME
        self._state = state
        self._target_index = self._load()
        if state.is_blank:
            # A node that caught up before and still has its log can rebuild without a leader.
            self._target_index = (
                max(self._target_index, commit_index)
                if self._target_index and commit_index
                else None
            )
            self._save(self._target_index)

    def reason(self) -> str:
        """Return why the node can't serve its data yet, or an empty string if it can."""
        if self._target_index is not None and self._state.applied_index >= self._target_index:
            return ""
        return "this node started without data and hasn't caught up with the cluster yet"

    async def run(self, server: RaftServer, is_initializing: Callable[[], bool]) -> None:
        """Wait until a leader confirms that the state is current, and record that.

        :param is_initializing: returns whether a new cluster is still creating its first tokens.
        """
        while self.reason():
            if self._state.is_blank or is_initializing() or not await _is_current(server):
                await asyncio.sleep(RETRY_SECONDS)
                continue
            index = self._state.applied_index
            try:
                await asyncio.to_thread(self._save, index)
            except StorageError as error:
                log.warning("%s; after a restart, this node will need a leader to serve", error)
            self._target_index = index

    def _load(self) -> int | None:
        """Return the saved index, 0 if there's no file, or None if the node hasn't caught up."""
        try:
            return int(self._path.read_bytes())
        except FileNotFoundError:
            return 0
        except ValueError:
            return None
        except OSError as error:
            raise translate_os_error("read the catch-up index", error, self._path) from error

    def _save(self, index: int | None) -> None:
        try:
            replace_file(self._path, b"" if index is None else b"%d\n" % index)
        except OSError as error:
            raise translate_os_error("save the catch-up index", error, self._path) from error


async def _is_current(server: RaftServer) -> bool:
    try:
        await server.barrier(always_forward=True)
    except RaftError:
        return False
    return True
