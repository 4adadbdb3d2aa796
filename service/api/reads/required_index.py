"""The minimum log index that a read must include.

This determines whether the local state or a cached response is fresh enough. It comes from the
leader, through a read barrier or an optional lease, or from the local state for ``?stale`` reads.
"""

from service.api.reads.consistency import Freshness
from service.errors import RequestRejected, StateFileCorrupt, StateUnreadable
from service.ipc.client import AgentClient
from service.store.reader import Reader


class RequiredIndex:
    """The lookup of the minimum log index for a read.

    All methods raise :class:`~service.errors.BackendError` if the state is unreadable.
    """

    def __init__(self, backend: AgentClient, state: Reader) -> None:
        self._backend = backend
        self._state = state

    def known(self, freshness: Freshness, slot: int | None) -> int | None:
        """Return the required index without blocking, or None if a read barrier is needed.

        :param slot: the key's shared memory slot, when reading a single existing key.
        """
        if freshness.fresh:
            return None if freshness.consistent else self._backend.lease_index(slot)
        try:
            applied, _ = self._state.versions()
            return max(applied, self._backend.acknowledged_index(slot))
        except StateUnreadable as error:
            raise unreadable(self._backend, error) from error

    def confirmed(self, freshness: Freshness, slot: int | None = None) -> int:
        """Get the required index from the leader, and return it once it's been applied locally.

        :param slot: as for :meth:`known`.
        :raises BackendError: if no leader confirms an index in time.
        """
        passed = self._backend.barrier(
            timeout=freshness.seconds, lease=not freshness.consistent, slot=slot
        )
        return self.after_barrier(*passed)

    def after_barrier(self, index: int, generation: int) -> int:
        """Reopen the state database if its ``generation`` has changed, and return ``index``."""
        try:
            if generation != self._state.generation():
                self._state.reopen()
        except StateUnreadable as error:
            raise unreadable(self._backend, error) from error
        return index


def unreadable(backend: AgentClient, error: Exception) -> RequestRejected:
    """Convert a database error for the client, reporting suspected corruption to the agent."""
    if isinstance(error, StateFileCorrupt):
        backend.suspect()
    return RequestRejected(str(error))
