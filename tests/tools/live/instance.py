"""One instance of the application under test, and what it's expected to be running."""

import logging
import multiprocessing
import threading
from collections.abc import Callable
from multiprocessing.connection import Connection
from typing import Any

import kvorum
from tests.support.polling import WAIT_TIMEOUT_SECONDS
from tests.tools.live.oracle import Store, is_reachable

_START_SECONDS = 400.0
"""A spawned child imports Pydantic, which can take minutes on a busy machine."""


class Child:
    """An unregistered child process, which reads its settings on request.

    :param load: returns the settings in the child.
    """

    def __init__(self, method: str, load: Callable[[], kvorum.Settings[Any]]) -> None:
        context: Any = multiprocessing.get_context(method)
        self._pipe, other_end = context.Pipe()
        self._process = context.Process(target=_serve, args=(other_end, load))
        self._process.start()
        other_end.close()
        self.read(_START_SECONDS)

    def read(self, seconds: float = WAIT_TIMEOUT_SECONDS) -> Any:
        """Return the child's current settings."""
        self._pipe.send(None)
        if not self._pipe.poll(seconds):
            raise TimeoutError("the child doesn't respond")
        return self._pipe.recv()

    def stop(self) -> None:
        """Kill the child."""
        self._process.kill()
        self._process.join()


def _serve(pipe: Connection, load: Callable[[], kvorum.Settings[Any]]) -> None:
    logging.getLogger("kvorum").setLevel(logging.CRITICAL)
    settings = load()
    while True:
        pipe.recv()
        pipe.send(settings.current)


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
        children = {f"child {number}": it.read() for number, it in enumerate(self.children)}
        return {"readers": self.settings.current, "callbacks": self.applied[-1], **children}

    def stop(self) -> None:
        """Stop the children, and close the settings."""
        self.resume.set()
        for child in self.children:
            child.stop()
        self.settings.close()

    def confirm(self) -> None:
        """Make later predictions start from what it runs now."""
        self.held, self._position = self.settings.current, len(self._store.history)

    def _apply(self, _old: Any, new: Any) -> None:
        self.applied.append(new)
        self.resume.wait(WAIT_TIMEOUT_SECONDS)


def _connect(_old: Any, new: Any) -> None:
    if not is_reachable(new):
        raise ConnectionError("can't connect")
