"""Runs out of disk space at each file operation of a checkpoint, Raft snapshot, or rewrite.

Usage: ``python -m tests.support.no_space OPERATION DIRECTORY``, with the crash tests'
recorder (``tests/tools/crashes/recorder.c``) preloaded for ``DIRECTORY``. ``OPERATION`` names a
method of :class:`Storage`.
"""

import ctypes
import itertools
import shutil
import sys
from contextlib import closing, suppress
from pathlib import Path

from raft.core.model import Boundary
from raft.errors import StorageFull
from raft.runtime.snapshotter import restore
from raft.storage.snapshots import FileSnapshots
from service.agent.machine import ObservedMachine
from service.domain.commands import KvPut
from service.errors import StateFileCorrupt, StateUnreadable
from service.store.reader import Reader
from service.store.rewrite import Rewrite
from tests.support.state_node import entry, open_machine
from tests.tools.crashes.plan import CONFIGURATION

UNLIMITED = -1


class Storage:
    """A node's state and Raft snapshots, which handle errors the same way as in the agent.

    An operation only raises ``StorageFull`` if the agent would have to reopen its files.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.snapshots = FileSnapshots(directory / "snapshots")
        self.machine = ObservedMachine(open_machine(directory), directory)
        self.written: dict[bytes, bytes] = {}

    def write(self, value_bytes: int) -> None:
        """Write a new key."""
        index = self.machine.applied()[0] + 1
        key, value = b"key/%d" % index, bytes([index]) * value_bytes
        self.machine.apply([(index, 1, entry(KvPut(key, value)))])
        self.written[key] = value

    def checkpoint(self) -> None:
        """Checkpoint the state."""
        with suppress(StorageFull):
            self.machine.checkpoint()

    def save_snapshot(self) -> None:
        """Store a Raft snapshot of the state."""
        with suppress(StorageFull), closing(self.machine.capture()) as capture:
            sink = self.snapshots.create(self._boundary())
            try:
                capture.write(sink.write)
                sink.commit()
            except StorageFull:
                sink.abort()

    def install(self) -> None:
        """Replace the state with the stored Raft snapshot."""
        restore(self.machine, self.snapshots, self._boundary())

    def rewrite(self) -> None:
        """Rewrite the state file, with a write that the new file has to catch up on."""
        with closing(Rewrite(self.machine.store, self.directory)) as rewrite:
            try:
                rewrite.prepare()
                self.write(10)
                rewrite.finish()
            except StateFileCorrupt:
                raise
            except StateUnreadable:
                return
            self.machine.adopt()

    def verify_restart(self) -> None:
        """Check that a node would find every write if it started from the files as they are now."""
        image = shutil.copytree(self.directory, self.directory.with_name("image"))
        with closing(open_machine(image)), closing(Reader(image)) as reader:
            assert {row.key: row.value for row in reader.list(b"").rows} == self.written
        if snapshot := FileSnapshots(image / "snapshots").latest():
            snapshot.close()
        shutil.rmtree(image)

    def _boundary(self) -> Boundary:
        return Boundary(*self.machine.applied(), CONFIGURATION)


def run(directory: Path, operation: str, allowed: int, *, pauses: bool) -> bool:
    """Fill the disk after ``allowed`` file operations, and return whether any were rejected.

    :param pauses: close the state while the disk is full, as the agent does if a log write fails.
    """
    fill_disk_after = ctypes.CDLL(None).fill_disk_after
    directory.mkdir()
    storage = Storage(directory)
    storage.write(10_000)
    storage.checkpoint()
    storage.write(10_000)
    if operation == "install":
        storage.save_snapshot()
    with closing(Reader(directory)) as worker:
        worker.applied()  # A web worker's connections keep SQLite's WAL index alive.
        fill_disk_after(allowed)
        try:
            getattr(storage, operation)()
        except StorageFull:
            pauses = True
        if pauses:
            storage.machine.store.close()
        rejected = fill_disk_after(UNLIMITED)
        if pauses:
            storage.machine.replace(open_machine(directory))
        storage.write(10)
        storage.verify_restart()
        assert storage.machine.checkpoint() == len(storage.written)
        storage.write(10)
        storage.machine.scrub_all()
    storage.machine.store.close()
    storage.verify_restart()
    shutil.rmtree(directory)
    return bool(rejected)


def main(operation: str, workspace: str) -> None:
    """Fill the disk later and later, until the operation completes."""
    for pauses in (False, True):
        for allowed in itertools.count():
            sys.stdout.write(f"disk full after {allowed} file operations, {pauses=}\n")
            if not run(Path(workspace) / "data", operation, allowed, pauses=pauses):
                assert allowed, "the recorder didn't reject any file operations"
                break


if __name__ == "__main__":
    main(*sys.argv[1:])
