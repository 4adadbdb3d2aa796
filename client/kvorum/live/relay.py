"""Passes a process's settings to its children, which have no connection of their own.

The parent writes its keys to a :class:`RelayFile`, and a child looks for changes whenever it reads
its settings. A forked child inherits the file, and a spawned one finds it among its parent's.
"""

import math
import os
import threading
import time
from collections.abc import Callable, Iterable
from enum import Enum, auto
from typing import Any, NamedTuple

from kvorum.live.lifecycle import hosts, process
from kvorum.live.lifecycle.shared_file import SharedFile
from kvorum.live.relay_file import ParentLease, RelayFile, Shared
from kvorum.live.switch import Offer, SettingsSwitcher
from kvorum.transport import threads

_POLL_SECONDS = 0.02
_IDLE_POLL_SECONDS = 0.1
"""How often a child's thread looks for changes, since a task may never read the settings."""
_READER_WAIT_SECONDS = 0.1
"""How long a reader waits for another thread's update, which may need a lock that it holds."""
_FIRST_READ_ATTEMPTS = 50


class Mode(Enum):
    """What a process does with the file."""

    ALONE = auto()
    """It has no use for one."""
    SHARING = auto()
    """It watches the keys, and writes them to its own file."""
    FOLLOWING = auto()
    """It takes the keys from its parent's file."""
    STANDING_IN = auto()
    """It watches the keys until its parent, which seems to be paused, has caught up."""
    CLOSED = auto()


class Parent(NamedTuple):
    """The process that spawned this one, and its stored settings.

    :ivar should_follow: False if it may be a server's supervisor. That can have old code, or
        callbacks that only work in a worker, so what it accepts means nothing.
    """

    file: RelayFile
    stored: Offer
    should_follow: bool


def find_parent(name: str) -> Parent | None:
    """Return a spawned child's parent, if it's keeping these settings up to date."""
    if (file := hosts.find_in_parent(name)) is None:
        return None
    parent = RelayFile(file)
    for _ in range(_FIRST_READ_ATTEMPTS):  # the parent may be in the middle of a write
        if lease := parent.read_lease():
            if not lease.is_held:
                return None
            if shared := parent.read():
                return Parent(parent, shared.stored, lease.is_instance or hosts.uses_fork_server())
        threads.pause(_POLL_SECONDS)
    return None


class Relay:
    """One process's end of the file: it either shares its own settings or follows its parent's.

    :param name: identifies the settings, so that a spawned child finds the right file.
    :param lease_seconds: how long children wait for a call to :meth:`renew`.
    :param start_watching: called when a child can't rely on its parent, once it has dropped any
        canary values.
    :param stop_watching: called when the parent is back. Without this, a child leaves for good.
    :ivar is_cut_off: whether the process that watches the cluster has lost contact with it.
    :ivar due_at: the monotonic time at which a child should next call :meth:`follow`.
    """

    def __init__(
        self,
        switch: SettingsSwitcher[Any],
        name: str,
        lease_seconds: float,
        start_watching: Callable[[], None] = lambda: None,
        stop_watching: Callable[[], None] | None = None,
    ) -> None:
        self.mode = Mode.ALONE
        self.is_cut_off = False
        self.due_at = math.inf
        self._switch = switch
        self._name = name
        self._lease_seconds = lease_seconds
        self._start_watching = start_watching
        self._stop_watching = stop_watching
        self._file: RelayFile | None = None
        self._version = b""
        self._lease = ParentLease()
        self._stored: Offer | None = None
        self._shared_revision = 0
        self._has_thread = False
        self._reset_for_process()

    def start_following(self, parent: RelayFile | None = None) -> None:
        """Follow a spawned child's ``parent``, or the file that a forked child has inherited."""
        self._file = parent or self._file
        self._reset_for_process()
        self._set_mode(Mode.FOLLOWING)

    def stop_following(self) -> None:
        """Leave the parent for good, if there is one, after taking its settings one last time."""
        with self._lock:
            if self.mode is Mode.FOLLOWING:
                self._update()
            if self.mode in {Mode.FOLLOWING, Mode.STANDING_IN}:
                self._set_mode(Mode.ALONE)

    def start_sharing(self) -> None:
        """Create a file for this process's children, unless it has one, and keep it up to date."""
        if self.mode is Mode.ALONE:
            file = SharedFile.create(self._name)
            self._file = RelayFile(file) if file else None
            self._set_mode(Mode.SHARING)
            self._switch.announce = self._share
            self._share(None)
            self.renew()

    def adopt(self, callback: Callable[[Any, Any], object]) -> bool:
        """Take charge of a new callback if this is a following child. Return whether it is."""
        if is_child := self._switch.is_muted:
            self._switch.adopt(callback)
            self.start_thread()
        return is_child

    def inherit(self, callbacks: Iterable[Callable[[Any, Any], object]]) -> None:
        """Take charge of a fork server's callbacks, and catch up before the child does any work."""
        self.follow()
        for callback in callbacks:
            self._switch.adopt(callback)
        self._switch.notify_adopted()
        self.start_thread()

    def start_thread(self) -> None:
        """Keep a child's settings and its own callbacks up to date, even while nothing reads."""
        if not self._has_thread:
            self._has_thread = True
            threads.in_background("kvorum-parent", self._poll)

    def set_cut_off(self, *, is_cut_off: bool) -> None:
        """Record whether this process has lost contact with the cluster."""
        if is_cut_off != self.is_cut_off:
            self.is_cut_off = is_cut_off
            self._share(None)

    def renew(self) -> None:
        """Tell the children that this process is still running."""
        self._write_lease(time.monotonic() + self._lease_seconds)

    def close(self) -> None:
        """Release the file, and tell any children that it will no longer change."""
        self._release()
        self._set_mode(Mode.CLOSED)

    def follow(self) -> None:
        """Switch to the parent's settings, unless another thread is slow to do so. Thread-safe."""
        if not self._lock.acquire(timeout=_READER_WAIT_SECONDS):
            return
        try:
            # A validator may read the settings during an update.
            if self.mode is Mode.FOLLOWING and not self._is_updating and not self._update():
                self._leave_parent()
        finally:
            self._lock.release()

    def _reset_for_process(self) -> None:
        self._started_at = process.current.forked_at or time.monotonic()
        self._lock = threading.RLock()
        self._write_lock = threading.Lock()  # a watcher may be running when sharing starts
        self._is_updating = False
        self._has_thread = False

    def _set_mode(self, mode: Mode) -> None:
        if self.mode is not Mode.CLOSED:
            self.mode = mode
            self.due_at = -math.inf if mode is Mode.FOLLOWING else math.inf

    def _poll(self) -> None:
        while self._switch.is_muted and self.mode is not Mode.CLOSED:
            if self.mode is Mode.STANDING_IN:
                self._look_for_parent()
            self.follow()
            self._switch.notify_adopted()
            threads.pause(_IDLE_POLL_SECONDS)

    def _leave_parent(self) -> None:
        if self._stop_watching is None or self._lease.is_abandoned:
            self._set_mode(Mode.ALONE)
            self.start_sharing()
        else:
            self._set_mode(Mode.STANDING_IN)
            self.start_thread()
        self._start_watching()

    def _look_for_parent(self) -> None:
        with self._lock:
            if self.mode is not Mode.STANDING_IN or self._stop_watching is None:
                return
            lease = self._refresh_lease()
            if lease.is_abandoned:
                self._set_mode(Mode.ALONE)
                self.start_sharing()
            elif lease.is_held and lease.revision >= self._switch.status.newest.revision:
                self._stop_watching()
                self._version = b""
                self._set_mode(Mode.FOLLOWING)

    def _refresh_lease(self) -> ParentLease:
        if (file := self._file) is not None:
            self._lease = file.read_lease() or self._lease
        return self._lease

    def _update(self) -> bool:
        """Take the parent's settings, and return whether it's still keeping them up to date."""
        self._is_updating = True
        try:
            if (file := self._file) is not None:
                self._apply_changes(file)
            self.due_at = time.monotonic() + _POLL_SECONDS
            if self._refresh_lease().is_held:
                return True
            self.is_cut_off = True
            if stored := self._stored:
                self._switch.offer(*stored, is_relayed=True)
                self._stored = None  # or a later fork would go back to these
            return False
        finally:
            self._is_updating = False

    def _apply_changes(self, file: RelayFile) -> None:
        version = file.version()
        if version != self._version and (shared := file.read()):
            self._switch.offer(*(shared.canary or shared.stored), is_relayed=True)
            if shared.pending and self._started_at >= shared.pending_since:
                self._switch.offer(*shared.pending, is_relayed=True)
            self._version, self._stored, self.is_cut_off = version, shared.stored, shared.is_cut_off

    def _share(self, pending: Offer | None) -> None:
        if self.mode is Mode.SHARING and (file := self._file):
            with self._write_lock:
                self._write(file, pending)

    def _write(self, file: RelayFile, pending: Offer | None) -> None:
        status = self._switch.status
        self._stored = Offer(status.stored.snapshot, None, status.stored.source)
        canary = Offer(status.newest, status.candidate, "cluster") if status.trial else None
        if canary and pending and not pending.candidate:
            canary = pending  # an abort doesn't wait for callbacks, which can't reject it
        if file.write(Shared(self._stored, canary, pending, time.monotonic(), self.is_cut_off)):
            self._version, self._shared_revision = file.version(), status.newest.revision
        else:
            self._release()

    def _release(self) -> None:
        self._write_lease(-math.inf)
        self._file = None

    def _write_lease(self, until: float) -> None:
        if self.mode is Mode.SHARING and (file := self._file):
            is_instance = process.current.role.is_registered or process.current.will_register
            self._lease = ParentLease(os.getpid(), until, is_instance, self._shared_revision)
            file.write_lease(self._lease)
