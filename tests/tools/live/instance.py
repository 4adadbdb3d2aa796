"""One instance of the application under test, and what it's expected to be running."""

import os
import threading
from typing import Any

import kvorum
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.tools.live.children import Child
from tests.tools.live.oracle import Store, is_reachable


class Instance:
    """Live settings with two callbacks: one applies each change, and the next may reject it.

    :ivar applied: the settings that the first callback has been given, after the initial ones.
    :ivar resume: cleared to make that callback block, which builds up a backlog.
    :ivar held: the stored settings that it ran when it was last checked.
    """

    def __init__(self, name: str, settings: kvorum.Settings[Any], store: Store) -> None:
        self.name = name
        self.settings = settings
        self.held = settings.current
        self.applied = [self.held]
        self.children: list[Child] = []
        self.resume = threading.Event()
        self.resume.set()
        self._store = store
        self._position = len(store.history)
        self._pid = os.getpid()
        settings.on_change(self._apply)
        settings.on_change(_connect)

    def has_seen(self, revision: int) -> bool:
        """Return whether it has accepted or rejected a revision."""
        watcher: Any = self.settings._watcher
        return bool(watcher.status.newest.revision >= revision)

    def expected(self) -> list[Any]:
        """Return the stored settings that it may run once it has caught up."""
        return self._store.outcomes(self.held, self._position)

    def runs(self, values: list[Any]) -> bool:
        """Return whether its readers, callbacks, and children all have one of ``values``."""
        views = list(self.views().values())
        return any(views == [value] * len(views) for value in values)

    def views(self) -> dict[str, Any]:
        """Return the settings that each part of the instance has."""
        views = {"readers": self.settings.current, "callbacks": self.applied[-1]}
        for number, child in enumerate(self.children):
            views |= {f"child {number}": child.read(), f"its callback {number}": child.applied()}
        return views

    def stop(self) -> None:
        """Stop the children, and close the settings."""
        self.resume.set()
        for child in self.children:
            child.stop()
        self.settings.close()

    def confirm(self) -> None:
        """Make later predictions start from what it runs now."""
        # Readers briefly see values that a callback is about to reject, even after a backlog.
        watcher: Any = self.settings._watcher
        self.held, self._position = watcher.stored, len(self._store.history)

    def _apply(self, _old: Any, new: Any) -> None:
        if os.getpid() != self._pid:
            os._exit(1)  # a forked child mustn't run its parent's callbacks
        self.applied.append(new)
        self.resume.wait(WAIT_TIMEOUT_SECONDS)


def _connect(_old: Any, new: Any) -> None:
    if not is_reachable(new):
        raise ConnectionError("can't connect")
