"""Judges the program's health by ``--check``, and notices its restarts by ``--process``."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from kvorum.live.errors import Invalid
from kvorum.live.health import FAILURES_MIN, FailedForCertain


@dataclass
class _Sighting:
    """The process that runs since the last load, and how many checks its restart still fails."""

    process: str = ""
    failures_left: int = 0


class Probe:
    """The sidecar's health check. Both functions raise :class:`Invalid` if the program is down.

    :param check: runs ``--check``.
    :param identify: returns the output of ``--process``.
    """

    def __init__(
        self, check: Callable[[], None] | None, identify: Callable[[], str] | None
    ) -> None:
        self._check = check
        self._identify = identify
        self._sighting: _Sighting | None = _Sighting()

    def run(self) -> None:
        """Raise :class:`Invalid` if the program is down, or has just restarted by itself."""
        sighting = self._sighting
        process = self._look()
        if sighting is None or sighting is not self._sighting:
            return
        if sighting.process not in {"", process}:
            sighting.failures_left = FAILURES_MIN  # the leader could miss a single report
        sighting.process = process
        if sighting.failures_left:
            sighting.failures_left -= 1
            raise FailedForCertain("", "the program has restarted (--process)")

    def is_down(self) -> bool:
        """Whether the program fails its check or does not run, at this moment."""
        try:
            self._look()
        except Invalid:
            return True
        return False

    @contextmanager
    def loading(self) -> Iterator[None]:
        """Forget the process, because the commands in the ``with`` block may replace it."""
        self._sighting = None
        try:
            yield
        finally:
            self._sighting = _Sighting()

    def _look(self) -> str:
        if self._check:
            self._check()
        return self._identify() if self._identify else ""
