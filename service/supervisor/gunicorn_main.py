"""Runs gunicorn for a node.

gunicorn's own command adds the current directory to the module path, even with ``python -P``. A
file in this directory could then replace a module of kvorum or of the standard library.
"""

import math
import time

from gunicorn.app.base import BaseApplication
from gunicorn.app.wsgiapp import WSGIApplication
from gunicorn.arbiter import Arbiter

PAUSE_SECONDS_MIN = 5.0
"""gunicorn checks its workers every second. After such a gap, it has itself stood still."""


class PauseAwareArbiter(Arbiter):  # type: ignore[misc]  # gunicorn has no types
    """gunicorn's main process, changed so that it does not mistake workers for hung after the whole
    container or machine was paused.
    """

    _checked_at = math.inf

    def murder_workers(self) -> None:
        """Kill workers that have timed out. If the machine was paused, restart their timeouts
        first.
        """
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
    """gunicorn's application, except that it does not add the current directory to ``sys.path``."""

    def chdir(self) -> None:
        """Do nothing, so that gunicorn changes neither the working directory nor ``sys.path``."""


if __name__ == "__main__":
    Application().run()
