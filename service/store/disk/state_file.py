"""An open state file, with its SQLite connections, its checkpoints, and their checksums."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from sqlite3 import Connection

from service.errors import StateFileCorrupt, StateFileDetached
from service.store.disk import engine, files, wal
from service.store.disk.page_checksums import PageChecksums
from service.store.disk.wal_checksums import WalChecksums

CHECKPOINT_ATTEMPTS = 3


class StateFile:
    """One generation of the state. The caller must serialize checkpoints and scrubs.

    :param load: called with the writer, to read what the caller needs before the file is in use.
    :param check: whether to verify every page first.
    :ivar durable_index: the highest index that would survive a power failure.
    :ivar corruption: the corruption that was detected, if any.
    """

    def __init__(self, path: Path, load: Callable[[Connection], None], *, check: bool) -> None:
        self.path = path
        with ExitStack() as stack:
            self.pages = stack.enter_context(closing(PageChecksums(path)))
            if check:
                self.pages.check()
            # Open the read-only connection first so that it's closed last on failure. Closing a
            # writer last would checkpoint the WAL without updating our checksums.
            self._pin = stack.enter_context(closing(engine.open_reader(path)))
            self.writer = stack.enter_context(closing(engine.open_writer(path)))
            self.checkpointer = stack.enter_context(closing(engine.open_writer(path)))
            try:
                self.pages.check_index(engine.position(self.writer)[0])
                load(self.writer)
            except engine.DATABASE_ERRORS as error:
                raise engine.wrap_error(f"{path} can't be read", error) from error
            self._files = files.OpenFiles(path)
            self.frames = stack.enter_context(closing(WalChecksums(path)))
            self._track_wal()
            stack.pop_all()
        self.is_open = True
        self._wal_path = wal.path_of(path)
        self.wal_bytes = self._wal_bytes_at_checkpoint = self.durable_index = 0
        self.corruption: StateFileCorrupt | None = None

    def _track_wal(self) -> None:
        # If this fails, the next commit covers these frames too.
        with suppress(*engine.DATABASE_ERRORS):
            _, frames, _ = self.writer.execute("PRAGMA wal_checkpoint(NOOP)").fetchone()
            self.frames.track(frames)

    def measure_wal(self) -> None:
        """Record the WAL's new frames and size. Call this after each commit."""
        self._track_wal()
        with suppress(FileNotFoundError):  # The agent detects deleted files separately.
            self.wal_bytes = self._wal_path.stat().st_size
        if self.wal_bytes < self._wal_bytes_at_checkpoint:
            self._wal_bytes_at_checkpoint = 0

    def checkpoint_due(self) -> bool:
        """Return whether the WAL has outgrown its limit.

        SQLite truncates the file to the limit whenever it restarts the WAL. A reader can prevent
        that, so the file has to grow by another quarter of the limit before the next attempt.
        """
        limit = wal.size_of(wal.FRAMES_MAX)
        return self.wal_bytes > max(limit, self._wal_bytes_at_checkpoint + limit // 4)

    def check_attached(self) -> None:
        """Raise ``StateFileDetached`` if the file or its WAL is no longer in place."""
        if path := self._files.find_detached():
            raise StateFileDetached(f"{path} was deleted, moved, or replaced")

    def checkpoint(self) -> int:
        """Copy the WAL into the state file and record the checksums.

        While a reader holds an older view, SQLite reports success even if it copied only some
        frames and synced nothing. We therefore read the applied index first, and only treat it as
        durable if every frame was copied.

        :returns: the number of frames in the WAL, or -1 if the checkpoint was incomplete.
        """
        self.check_attached()  # Otherwise, we could overwrite another state file's checksums.
        self._wal_bytes_at_checkpoint = self.wal_bytes
        for _ in range(CHECKPOINT_ATTEMPTS):
            # An error deliberately leaves this transaction open, which keeps SQLite from resetting
            # the WAL. Until their checksums are saved, the copied pages look corrupt without it.
            if not self._pin.in_transaction:
                self._pin.execute("BEGIN")
            index = engine.position(self._pin)[0]
            salts = self.pages.salts()
            self.frames.check_new()
            busy, frames, _ = self.checkpointer.execute("PRAGMA wal_checkpoint(NOOP)").fetchone()
            if busy:
                continue  # SQLite can't count the frames in the middle of a commit.
            self.pages.prepare(salts, frames)
            with self.pages.expecting_writes():
                busy, total, checkpointed = self.checkpointer.execute(
                    "PRAGMA wal_checkpoint(PASSIVE)"
                ).fetchone()
            self.frames.check_copied(salts, checkpointed)
            if not busy and frames == total == checkpointed >= 0 and salts == self.pages.salts():
                self.pages.record(index)
                self.durable_index = index
                self._pin.execute("COMMIT")
                return int(frames)
            self._pin.execute("COMMIT")
        return -1

    def close(self, *, checkpointed: bool) -> None:
        """Close all connections.

        :param checkpointed: whether the WAL was fully checkpointed. If not, a read-only connection
            is closed last, because closing a writer last would make SQLite checkpoint the WAL
            without updating our checksums.
        """
        self.is_open = False
        connections = [self.checkpointer, self.writer]
        connections.insert(0 if checkpointed else 2, self._pin)
        for connection in connections:
            connection.close()
        self.pages.close()
        self.frames.close()

    @contextmanager
    def recording_corruption(self) -> Iterator[None]:
        """Raise ``StateFileCorrupt`` on corruption, and remember it in :attr:`corruption`."""
        try:
            yield
        except StateFileCorrupt as error:
            self.corruption = self.corruption or error
            raise
        except engine.DATABASE_ERRORS as error:
            self.raise_if_corrupt(error)
            raise

    def raise_if_corrupt(self, error: Exception) -> None:
        """Raise ``StateFileCorrupt`` if a SQLite error indicates corruption."""
        if engine.is_corruption(error):
            with self.recording_corruption():
                self.frames.check_all()  # a corrupt WAL is easier to repair
            self.corruption = StateFileCorrupt(f"{self.path} is corrupt: {error}")
            raise self.corruption from error
