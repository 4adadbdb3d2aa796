"""Background computation of state digests, which are used to detect diverging replicas.

Each :class:`service.domain.commands.CheckState` log entry requests a hash of the state at its
index. Right after applying it, the apply thread opens a read transaction, which takes about a
millisecond. Another thread then hashes that view while writes continue, mostly without holding the
GIL (see :mod:`service.store.disk.digest`).
"""

import logging
import threading
import time
from collections.abc import Callable
from enum import StrEnum

import msgspec

from service.errors import StateUnreadable
from service.store.disk.digest import PinnedState

log = logging.getLogger(__name__)

DIGESTS_MAX = 16


class Stage(StrEnum):
    """The status of a node's digest for one log index."""

    BEHIND = "behind"
    COMPUTING = "computing"
    DONE = "done"
    MISSED = "missed"
    SUPERSEDED = "superseded"
    FAILED = "failed"
    UNREACHABLE = "unreachable"


class StateDigest(msgspec.Struct, frozen=True):
    """A node's state digest at one index, or the reason it's unavailable.

    :param stage: ``behind`` means the node hasn't applied the entry yet. ``missed`` means it has,
        but there's no digest, for example because it restarted or installed a Raft snapshot.
        ``superseded`` means a newer check canceled the computation.
    :param keys: the key count. Like ``sha256``, it's only set once the digest is done.
    :param problem: why there's no digest.
    :param snapshot_index: where the state came from (see :mod:`service.store.disk.lineage`).
    :param outvoted: whether the node has found its own state to be wrong.
    """

    stage: Stage
    keys: int = 0
    sha256: str = ""
    seconds: float = 0.0
    problem: str = ""
    snapshot_index: int | None = None
    outvoted: bool = False


class Digests:
    """Recent digests by log index. Starting a new computation cancels the one in progress."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._results: dict[int, StateDigest] = {}
        self._active_index = 0
        self._stopped = False
        self._thread: threading.Thread | None = None

    def begin(self, index: int, pin_state: Callable[[], PinnedState]) -> None:
        """Start computing the digest at ``index``. Failures are recorded rather than raised.

        Call this on the apply thread, after applying that entry and before applying the next.

        :param pin_state: opens a read transaction on the current state.
        """
        try:
            pinned = pin_state()
        except StateUnreadable as error:
            self._store(index, StateDigest(Stage.FAILED, problem=str(error)))
            return
        with self._lock:
            if self._stopped:
                pinned.close()
                return
            self._active_index = index
            self._thread = threading.Thread(
                target=self._run, args=(index, pinned), name="kvorum-digest", daemon=True
            )
            self._thread.start()

    def expect(self, index: int) -> None:
        """Mark the digest at ``index`` as pending, just before that entry is applied."""
        self._store(index, StateDigest(Stage.COMPUTING))

    def read(self, index: int, applied: int) -> StateDigest:
        """Return the digest at a log index, or the reason it's unavailable.

        :param applied: the node's applied index. Read it before this call, or a digest that's just
            starting could be reported as missed.
        """
        with self._lock:
            result = self._results.get(index)
        return result or StateDigest(Stage.BEHIND if applied < index else Stage.MISSED)

    def latest_index(self) -> int:
        """Return the log index of the last comparison this node took part in, or 0."""
        with self._lock:
            return max(self._results, default=0)

    def forget(self) -> None:
        """Cancel any computation and discard all digests, which describe the previous state."""
        self._active_index = 0
        if self._thread is not None:
            self._thread.join()
        with self._lock:
            self._results.clear()

    def stop(self) -> None:
        """Cancel any computation and wait for its thread to exit. This is idempotent."""
        with self._lock:
            self._stopped = True
        if self._thread is not None:
            self._thread.join()

    def _run(self, index: int, pinned: PinnedState) -> None:
        started = time.monotonic()
        try:
            digest = pinned.digest(lambda: self._active_index == index and not self._stopped)
            if digest is None:
                result = StateDigest(
                    Stage.SUPERSEDED,
                    problem=(
                        f"canceled by a newer check or by shutdown (index {self._active_index})"
                    ),
                )
            elif digest.index != index:
                result = StateDigest(
                    Stage.FAILED, problem=f"the digest was computed at index {digest.index} instead"
                )
            else:
                result = StateDigest(
                    Stage.DONE, digest.keys, digest.sha256, round(time.monotonic() - started, 3)
                )
        except StateUnreadable as error:
            result = StateDigest(Stage.FAILED, problem=str(error))
        finally:
            pinned.close()
        log.info(
            "state digest at index %d: %s (%s)",
            index,
            result.stage,
            result.sha256 or result.problem,
        )
        self._store(index, result)

    def _store(self, index: int, result: StateDigest) -> None:
        with self._lock:
            self._results[index] = result
            while len(self._results) > DIGESTS_MAX:
                del self._results[min(self._results)]
