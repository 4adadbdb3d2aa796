"""Online rewriting of the state file, which erases all traces of deleted rows.

``VACUUM INTO`` first copies the state to a temporary directory. A second state machine then replays
the entries applied in the meantime, so writes only pause for the last few. A crash before
``CURRENT`` is updated leaves the old state intact. See docs/design/storage.md.
"""

import shutil
from collections import deque
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from pathlib import Path

from service.errors import StateUnreadable
from service.process.files import sync
from service.store.disk import engine, files, page_checksums
from service.store.machine import FIRST_GENERATION, KvMachine

BATCH_ENTRIES_MAX = 256
BATCH_BYTES_MAX = 4 * 1024 * 1024
SYNC_SECONDS = 0.05
"""How often to sync the new file as it grows. One large sync would stall Raft log syncs."""
_REPLACED = "a Raft snapshot replaced the state during the rewrite"


class Rewrite:
    """One attempt to rewrite the state file.

    Call :meth:`prepare`, :meth:`finish`, and :meth:`KvMachine.adopt` in that order, and always call
    :meth:`close`.

    :ivar cancelled: set this from any thread to abort :meth:`prepare`.
    """

    def __init__(self, machine: KvMachine, data_dir: Path) -> None:
        self.cancelled = False
        self._machine = machine
        self._data_dir = data_dir
        self._generation = machine.generation
        self._directory = files.rewrite_path(data_dir)
        self._path = files.state_path(self._directory, FIRST_GENERATION)
        self._copy: KvMachine | None = None
        self._entries: deque[tuple[int, int, bytes | None]] = deque()

    def prepare(self) -> None:
        """Copy the state to a temporary file. This is slow, but can run concurrently with writes.

        :raises StateFileCorrupt: if the state is corrupt, which copying would otherwise conceal.
        :raises StateUnreadable: if the file can't be written, the rewrite was canceled, or a Raft
            snapshot has replaced the state.
        """
        self._machine.scrub_all()
        self._machine.rewrite_queue = self._entries
        try:
            with files.wrap_os_errors(f"the state can't be copied to {self._directory}"):
                self._copy = copy = self._create()
            backlog = None
            # Stop once the backlog is small or no longer shrinking. finish() applies the rest.
            while backlog is None or BATCH_ENTRIES_MAX < len(self._entries) < backlog:
                backlog = len(self._entries)
                self._catch_up(copy)
                copy.checkpoint()
        except engine.DATABASE_ERRORS as error:
            raise StateUnreadable(f"the state can't be copied: {error}") from error

    def finish(self) -> None:
        """Apply the remaining entries to the new file and rename it to the next generation.

        No entries may be applied from now until :meth:`KvMachine.adopt` returns.

        :raises StateUnreadable: if the file can't be written or a Raft snapshot has replaced the
            state. The current state remains usable.
        """
        copy = self._copy
        self._machine.rewrite_queue = None
        if copy is None or self._machine.generation != self._generation:
            raise StateUnreadable(_REPLACED)
        try:
            self._catch_up(copy)
            if (copy.checkpoint(), copy.applied()[1]) != self._machine.applied():
                raise StateUnreadable("the rewritten state file is missing log entries")
        except engine.DATABASE_ERRORS as error:
            raise StateUnreadable(f"the state can't be copied: {error}") from error
        self._copy = None
        copy.close()
        path = files.state_path(self._data_dir, self._generation + 1)
        with files.wrap_os_errors(f"{path} can't be written"):
            files.publish(self._path, path)
            files.checksums_path(self._path).rename(files.checksums_path(path))
            sync(self._data_dir)

    def close(self) -> None:
        """Remove the temporary files. No other method may be running."""
        self._machine.rewrite_queue = None
        if self._copy is not None:
            self._copy.close()
        shutil.rmtree(self._directory, ignore_errors=True)

    def _create(self) -> KvMachine:
        self._directory.mkdir(mode=0o700)
        self._copy_rows()
        with closing(engine.open_writer(self._path)) as new:  # enables WAL mode
            index, _ = engine.position(new)
        sync(self._path)
        page_checksums.seal(self._path, index)
        files.write_current(self._directory, FIRST_GENERATION)
        return KvMachine(self._directory, self._machine.registry)

    def _copy_rows(self) -> None:
        source = files.state_path(self._data_dir, self._generation)
        self._path.touch(mode=0o600)
        with closing(engine.open_reader(source)) as old, ThreadPoolExecutor(1) as thread:
            old.execute("PRAGMA query_only = 0")  # allow VACUUM INTO; the source stays read-only
            copying = thread.submit(old.execute, "VACUUM INTO ?", (str(self._path.absolute()),))
            while not wait((copying,), SYNC_SECONDS).done:
                if self.cancelled:
                    old.interrupt()
                sync(self._path)
            copying.result()

    def _catch_up(self, copy: KvMachine) -> None:
        """Apply the queued log entries to the new file."""
        remaining = len(self._entries)
        while remaining:
            if self.cancelled:
                raise StateUnreadable("state file rewrite was canceled")
            batch: list[tuple[int, int, bytes | None]] = []
            size = 0
            while remaining and len(batch) < BATCH_ENTRIES_MAX and size < BATCH_BYTES_MAX:
                batch.append(entry := self._entries.popleft())
                remaining = remaining - 1
                size = size + len(entry[2] or b"")
            # Check after taking the batch, since entries that follow a snapshot leave a gap.
            if self._machine.generation != self._generation:
                raise StateUnreadable(_REPLACED)
            copy.apply([row for row in batch if row[0] > copy.applied_index], awaited=False)
            copy.take_changes()
            if copy.checkpoint_due():
                copy.checkpoint()
