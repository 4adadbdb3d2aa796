"""Finds the index of the newest log entry that a read must include.

This index decides whether the local state or a cached response is recent enough. It comes from the
leader's lease or from a barrier. For a ``?stale`` read, it comes from this node's own state.
"""

from service.api.reads.consistency import Freshness
from service.errors import RequestRejected, StateDamaged, StateUnreadable
from service.ipc.client import AgentClient
from service.store.reader import Reader


class RequiredIndex:
    """Finds the log index that the local state must have reached before a read may use it.

    All methods raise :class:`~service.errors.BackendError` if the state can't be read.
    """

    def __init__(self, backend: AgentClient, state: Reader) -> None:
        self._backend = backend
        self._state = state

    def known(self, freshness: Freshness, place: int | None) -> int | None:
        """Return the index without waiting; None if the read needs a barrier.

        :param place: for a single existing key: the key's place in the shared memory
            (:func:`service.ipc.shared_memory.place_of`).
        """
        if freshness.fresh or self._backend.node_state.has_diverged:
            return None if freshness.consistent else self._backend.lease_index(place)
        try:
            applied, _ = self._state.versions()
            return max(applied, self._backend.answered_index(place))
        except StateUnreadable as error:
            raise unreadable(self._backend, error) from error

    def confirmed(self, freshness: Freshness) -> int:
        """Execute a barrier, and return the index. The agent has then applied this entry.

        :raises BackendError: when the barrier failed.
        """
        passed = self._backend.barrier(timeout=freshness.seconds, lease=not freshness.consistent)
        return self.after_barrier(*passed)

    def after_barrier(self, index: int, generation: int) -> int:
        """Open the state file that a barrier names, and return the barrier's index."""
        try:
            if generation != self._state.generation():
                self._state.reopen()
        except StateUnreadable as error:
            raise unreadable(self._backend, error) from error
        return index


def unreadable(backend: AgentClient, error: Exception) -> RequestRejected:
    """Convert a failed read of the state into the request's error. Report damage to the agent."""
    if isinstance(error, StateDamaged):
        backend.suspect()
    return RequestRejected(str(error))
