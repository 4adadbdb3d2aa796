"""Custom Gunicorn entry point.

The standard entry point adds the working directory to ``sys.path`` even with ``python -P``, which
would let a file there shadow a kvorum or standard library module.
"""

import math
import time

from gunicorn.app.base import BaseApplication
from gunicorn.app.wsgiapp import WSGIApplication
from gunicorn.arbiter import Arbiter

from service.process.gc_tuning import raise_gc_threshold

PAUSE_SECONDS_MIN = 5.0
"""Gunicorn checks workers every second, so a gap this long means that it was paused itself."""


class PauseAwareArbiter(Arbiter):  # type: ignore[misc]  # gunicorn has no types
    """An arbiter that doesn't treat workers as hung after the container or VM was paused."""

    _checked_at = math.inf

    def murder_workers(self) -> None:
        """Kill timed-out workers, first resetting their timers if the machine was paused."""
        now = time.monotonic()
        if now - self._checked_at >= PAUSE_SECONDS_MIN:
            for worker in self.WORKERS.values():
                worker.tmp.notify()
        self._checked_at = now
        super().murder_workers()


class _Runner(BaseApplication):  # type: ignore[misc]  # gunicorn has no types
    def run(self) -> None:
        PauseAwareArbiter(self).run()


class Application(WSGIApplication, _Runner):  # type: ignore[misc]  # gunicorn has no types
    """A Gunicorn application that uses :class:`PauseAwareArbiter` and leaves ``sys.path`` alone."""

    def chdir(self) -> None:
        """Do nothing, so that gunicorn changes neither the working directory nor ``sys.path``."""


if __name__ == "__main__":
    raise_gc_threshold()  # workers inherit it, which speeds up their imports
    Application().run()
