"""Finds the rollouts whose values canaries must not run, because their list items have changed.

The leader aborts such a rollout at its next poll, but a canary reports as soon as it sees a write.
Withholding the values from that report's receipt takes them off the wrong item at once.
"""

from collections.abc import Collection
from functools import partial
from sqlite3 import Connection
from typing import NamedTuple

from service.api.reads.consistency import Freshness
from service.api.services import Services
from service.domain.history import Guard
from service.features.history import guards, past
from service.features.rollouts import list_check, rows
from service.features.rollouts.authors import Author


class _Check(NamedTuple):
    """The result of checking one rollout's lists at an index."""

    at: int
    is_withheld: bool
    guard: Guard | None = None

    def is_current(self, index: int) -> bool:
        has_no_lists = self.guard is not None and not (self.guard.values or self.guard.names)
        return has_no_lists or self.at >= index


class Withholding:
    """A web worker's latest list check for each rollout that has canaries."""

    def __init__(self, shared: Services) -> None:
        self._shared = shared
        self._checks: dict[int, _Check] = {}

    def find(self, ids: Collection[int], index: int) -> set[int]:
        """Return the IDs of the rollouts to withhold, as of an index or later."""
        known = {id_: self._checks[id_] for id_ in ids if id_ in self._checks}
        if outdated := [id_ for id_ in ids if id_ not in known or not known[id_].is_current(index)]:
            # This runs in a thread, since comparing a long list would block the worker.
            update = partial(self._update, outdated)
            known |= self._shared.access.reads.in_transaction(update, Freshness(fresh=False))
        self._checks = known
        return {id_ for id_, check in known.items() if check.is_withheld}

    def _update(self, ids: list[int], connection: Connection) -> dict[int, _Check]:
        return {id_: self._check(id_, connection) for id_ in ids}

    def _check(self, id_: int, connection: Connection) -> _Check:
        index, last = past.current_index(connection), self._checks.get(id_)
        if last and last.guard and guards.holds(connection, last.guard):
            return last._replace(at=index)
        if (rollout := rows.find(connection, id_)) is None or rollout.state != rows.TRYING:
            return _Check(index, is_withheld=False)  # the next receipt will say that it has ended
        author = Author(connection, rollout, [], self._shared.settings)
        conflict, guard = list_check.run(connection, rollout, author, is_retry=last is not None)
        return _Check(index, is_withheld=conflict is not None, guard=guard)
