"""Runs the callbacks that a following child has added itself.

Those that it inherits through a fork belong to its parent, and may well start or stop its siblings.
"""

import logging
import threading
from collections.abc import Callable, Iterable
from typing import Generic, TypeVar

from kvorum.live.errors import redacted_traceback
from kvorum.transport import threads

T = TypeVar("T")
Callback = Callable[[T, T], object]

log = logging.getLogger("kvorum")


class ChildCallbacks(Generic[T]):
    """Callbacks that trail the settings, so they can't reject or delay what the parent accepted."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._applied: dict[Callback[T], T] = {}
        self._offered: dict[Callback[T], T] = {}
        self._is_handed_over = False

    def add(self, callback: Callback[T], initial: T) -> None:
        """Adopt a callback, which has missed any change since ``initial``."""
        self._applied[callback] = initial
        self._offered[callback] = initial

    def notify(self, callbacks: Iterable[Callback[T]], new: T) -> None:
        """Call those of the callbacks that were adopted, and haven't been offered ``new``."""
        with self._lock:
            for callback in callbacks:
                if self._offered.get(callback, new) is not new and not self._is_handed_over:
                    self._offered[callback] = new
                    self._call(callback, new)

    def hand_over(self, missed: list[Callback[T]]) -> list[Callback[T]]:
        """Stop calling the callbacks, and return what has to run for all of them to catch up.

        :param missed: what would have to if the child hadn't adopted any.
        """
        self._is_handed_over = True
        callbacks = dict.fromkeys([*missed, *self._applied])
        return [self._resumed(it) if it in self._applied else it for it in callbacks]

    def _call(self, callback: Callback[T], new: T) -> None:
        try:
            if (old := self._applied[callback]) != new:
                callback(old, new)
            self._applied[callback] = new
        except BaseException as error:  # noqa: BLE001 - the others must still run
            threads.reraise_greenlet_exit(error)
            log.error(  # noqa: TRY400 - the message may contain a secret
                "a callback failed in a child process, which keeps following its parent\n%s",
                redacted_traceback(error),
            )

    def _resumed(self, callback: Callback[T]) -> Callback[T]:
        def call(old: T, new: T) -> None:
            with self._lock:  # it may still be running
                old = self._applied.pop(callback, old)
            if old != new:
                callback(old, new)

        return call
