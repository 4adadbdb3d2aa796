"""Counts the commands that fail to apply, and has the leader compare the replicas after each.

Failures should be deterministic (:mod:`service.store.failures`), which the comparison confirms.
"""

import logging
from collections.abc import Callable

from service.domain.results import CommandFailed

log = logging.getLogger(__name__)


class FailedCommands:
    """A tracker for the commands that have failed since this node started."""

    def __init__(self) -> None:
        self._count = 0
        self._last_index = 0
        self.compare: Callable[[str], None] = lambda _reason: None

    @property
    def metrics(self) -> dict[str, float]:
        """The number of failed commands and the index of the latest one, for ``/metrics``."""
        return {
            "commands_failed_total": float(self._count),
            "commands_failed_last_index": float(self._last_index),
        }

    def record(self, failed: CommandFailed) -> None:
        """Record a command that failed and was rolled back. Called on the apply thread."""
        self._count += 1
        self._last_index = failed.index
        log.error(
            "the command at index %d failed and changed nothing: %s", failed.index, failed.reason
        )
        self.compare(f"the command at index {failed.index} failed")
