"""How a watcher changes course when its process is forked or spawned, and when it registers.

This stays out of the planner's table, since a fork can interrupt any state. A child that starts
watching gets a new planner instead.
"""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Generic, TypeVar

from kvorum.live.lifecycle import hosts
from kvorum.live.relay import Relay
from kvorum.live.relay_file import RelayFile
from kvorum.live.state import State
from kvorum.live.switch import SettingsSwitcher

T = TypeVar("T")


class ForkableWatcher(ABC, Generic[T]):
    """A watcher that follows its parent in a child process, until it's activated or orphaned.

    :ivar is_paused: whether this is a child that follows its parent instead of the keys' source.
    :ivar relay: the link to its parent or its children. Available only once it has settings.
    """

    _switch: SettingsSwitcher[T]
    relay: Relay

    def __init__(self) -> None:
        self.is_paused = False
        self._missed_callbacks: list[Callable[[T, T], object]] = []

    @property
    def state(self) -> State[T]:
        """The settings in use, with their keys and origin."""
        if self.is_paused and time.monotonic() >= self.relay.due_at:
            self.relay.follow()
        return self._switch.state

    def catch_up(self, callback: Callable[[T, T], object]) -> None:
        """Have the watcher's thread call a newly registered callback for changes it has missed."""
        self._missed_callbacks.append(callback)
        self._wake()

    def after_fork(self) -> None:
        """Follow the parent in a forked child, until :meth:`activate` is called."""
        self._follow_parent(None)

    def activate(self) -> None:
        """Start whatever the process's role calls for: threads, callbacks, and the health check."""
        self.relay.stop_following()
        missed = self._missed_callbacks
        missed += [callback for callback in self._switch.activate() if callback not in missed]
        self.relay.start_sharing()
        self.notify_children()
        if self.is_paused:
            self._leave_parent()
        else:
            self._wake()

    def notify_children(self) -> None:
        """Let the children that start from now on see the process's current role."""
        self.relay.renew()

    def _join_spawner(self, parent: RelayFile) -> None:
        """Follow the parent of a spawned child, whose application has seen no settings yet."""
        self._follow_parent(parent)
        self.relay.follow()
        self._switch.mark_initial()
        if not hosts.is_fork_server():  # its children would inherit the thread's locks
            self.relay.start_thread()

    def _follow_parent(self, parent: RelayFile | None) -> None:
        self.relay.start_following(parent)
        self._switch.mute()
        self.is_paused = True

    def _leave_parent(self) -> None:
        self.is_paused = False
        self._start_watching()

    @abstractmethod
    def _start_watching(self) -> None:
        """Give a child its own threads, sockets, and locks."""

    @abstractmethod
    def _wake(self) -> None:
        """Have the watcher's thread notice a new role, or callbacks that missed a change."""
