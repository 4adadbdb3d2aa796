"""Passes a process's settings to its children, which have no connection of their own.

The parent writes its keys to a :class:`SharedFile`, and a child looks for changes whenever it reads
its settings. A forked child inherits the file, and a spawned one finds it among its parent's.
"""

import io
import json
import math
import os
import struct
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

from kvorum.formats.values import get_flags, tag_value
from kvorum.live.canary import Candidate
from kvorum.live.lifecycle import process
from kvorum.live.lifecycle.shared_file import SharedFile
from kvorum.live.prefixes import Snapshot
from kvorum.live.state import Source
from kvorum.live.switch import Offer, SettingsSwitcher
from kvorum.transport import threads

_POLL_SECONDS = 0.02
_IDLE_POLL_SECONDS = 0.1
"""How often a child's thread looks for changes, since a task may never read the settings."""
_READER_WAIT_SECONDS = 0.1
"""How long a reader waits for another thread's update, which may need a lock that it holds."""
_LEASE = struct.Struct("<qd?")
_LEASE_OFFSET, _SETTINGS_OFFSET = 0, 64


class _Lease(NamedTuple):
    """A parent's promise to keep its file up to date.

    :ivar until: the monotonic time at which the promise ends unless it's renewed.
    """

    pid: int = 0
    until: float = -math.inf
    is_registered: bool = False

    @property
    def is_held(self) -> bool:
        return time.monotonic() < self.until and _is_running(self.pid)

    @property
    def is_overdue(self) -> bool:
        """Whether the parent seems to hang, as opposed to having exited or closed its settings."""
        return -math.inf < self.until <= time.monotonic() and _is_running(self.pid)


class _Shared(NamedTuple):
    """A parent's settings.

    :ivar canary: what the parent runs instead of ``stored`` during a rollout.
    :ivar pending: the change that its callbacks are applying. Only children that started after
        ``pending_since`` use it, since a callback may be replacing a pool.
    """

    stored: Offer
    canary: Offer | None
    pending: Offer | None
    pending_since: float
    is_cut_off: bool


def stored_by(parent: SharedFile, *, must_be_registered: bool) -> Offer | None:
    """Return a parent's stored settings, or None if its child shouldn't follow them."""
    lease = _read_lease(parent)
    if not (lease and lease.is_held) or (must_be_registered and not lease.is_registered):
        return None
    shared = _read(parent)
    return shared.stored if shared else None


class Relay:
    """One process's end of the file: it either shares its own settings or follows its parent's.

    :param lease_seconds: how long children wait for a call to :meth:`renew`.
    :param parent: the file to follow, in a spawned child.
    :param orphaned: called if the parent is gone, once its canary values have been dropped.
    :ivar is_cut_off: whether the process that watches the cluster has lost contact with it.
    :ivar due_at: the monotonic time at which a child should next call :meth:`follow`.
    """

    def __init__(
        self,
        switch: SettingsSwitcher[Any],
        lease_seconds: float,
        parent: SharedFile | None = None,
        orphaned: Callable[[], None] = lambda: None,
    ) -> None:
        self.is_cut_off = False
        self._switch = switch
        self._lease_seconds = lease_seconds
        self._file = parent
        self._orphaned = orphaned
        self._version = b""
        self._lease = _Lease()
        self._stored: Offer | None = None
        self._is_closed = False
        self.start_following()

    def start_following(self) -> None:
        """Stop writing to the file, which now belongs to this process's parent."""
        self.due_at = -math.inf
        self._started_at = process.current.forked_at or time.monotonic()
        self._lock = threading.RLock()
        self._is_sharing = self._is_updating = self._has_thread = False

    def stop_following(self) -> None:
        """Take the parent's settings one last time, unless this process is already an orphan."""
        with self._lock:
            if self.due_at < math.inf:
                self._update(orphaned=lambda: None)
                self.due_at = math.inf

    def start_sharing(self, name: str) -> None:
        """Create a file for this process's children, and keep it up to date."""
        self.due_at = math.inf
        self._file, self._is_sharing = SharedFile.create(name), True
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
        self._is_closed = True
        self._release()

    def follow(self) -> None:
        """Switch to the parent's settings, unless another thread is slow to do so. Thread-safe."""
        if not self._lock.acquire(timeout=_READER_WAIT_SECONDS):
            return
        try:
            if not self._is_updating and self.due_at < math.inf:  # a validator may read settings
                self._update(self._orphaned)
        finally:
            self._lock.release()

    def _poll(self) -> None:
        while self._switch.is_muted and not self._is_closed:
            # Leaving the parent is final, so an idle child waits for one that's only paused.
            if self.due_at < math.inf and not self._refresh_lease().is_overdue:
                self.follow()
            self._switch.notify_adopted()
            threads.pause(_IDLE_POLL_SECONDS)

    def _refresh_lease(self) -> _Lease:
        if (file := self._file) is not None:
            self._lease = _read_lease(file) or self._lease
        return self._lease

    def _update(self, orphaned: Callable[[], None]) -> None:
        self._is_updating = True
        try:
            if (file := self._file) is not None:
                self._apply_changes(file)
            self.due_at = time.monotonic() + _POLL_SECONDS
            if not self._refresh_lease().is_held:
                self.is_cut_off = True
                if self._stored:
                    self._switch.offer(*self._stored, is_relayed=True)
                orphaned()
        finally:
            self._is_updating = False

    def _apply_changes(self, file: SharedFile) -> None:
        version = file.version(_SETTINGS_OFFSET)
        if version != self._version and (shared := _read(file)):
            self._switch.offer(*(shared.canary or shared.stored), is_relayed=True)
            if shared.pending and self._started_at >= shared.pending_since:
                self._switch.offer(*shared.pending, is_relayed=True)
            self._version, self._stored, self.is_cut_off = version, shared.stored, shared.is_cut_off
        if candidate := self._switch.status.candidate:
            candidate.until = time.monotonic() + self._lease_seconds

    def _share(self, pending: Offer | None) -> None:
        if not (self._is_sharing and (file := self._file)):
            return
        status = self._switch.status
        self._stored = Offer(status.stored.snapshot, None, status.stored.source)
        canary = Offer(status.newest, status.candidate, "cluster") if status.trial else None
        if canary and pending and not pending.candidate:
            canary = pending  # an abort doesn't wait for callbacks, which can't reject it
        if _write(file, _Shared(self._stored, canary, pending, time.monotonic(), self.is_cut_off)):
            self._version = file.version(_SETTINGS_OFFSET)
        else:
            self._release()

    def _release(self) -> None:
        self._write_lease(-math.inf)
        self._file, self._is_sharing, self.due_at = None, False, math.inf

    def _write_lease(self, until: float) -> None:
        if self._is_sharing and (file := self._file):
            self._lease = _Lease(os.getpid(), until, process.current.role.is_registered)
            file.write(_LEASE_OFFSET, _LEASE.pack(*self._lease))


def _read_lease(file: SharedFile) -> _Lease | None:
    content = file.read(_LEASE_OFFSET)
    return _Lease(*_LEASE.unpack(content)) if content else None


def _write(file: SharedFile, shared: _Shared) -> bool:
    """Write a line of JSON and then the values. Every process pays for this, so they stay raw."""
    positions: dict[bytes, int] = {}
    offers = [
        it and _encode(it, positions) for it in (shared.stored, shared.canary, shared.pending)
    ]
    sizes, flags = list(map(len, positions)), list(map(get_flags, positions))
    header = json.dumps([offers, sizes, flags, shared.pending_since, shared.is_cut_off])
    return file.write(_SETTINGS_OFFSET, b"".join([header.encode(), b"\n", *positions]))


def _read(file: SharedFile) -> _Shared | None:
    if (content := file.read(_SETTINGS_OFFSET)) is None:
        return None
    stream = io.BytesIO(content)
    offers, sizes, flags, pending_since, is_cut_off = json.loads(stream.readline())
    values = list(map(tag_value, map(stream.read, sizes), flags))
    stored, canary, pending = (offer and _decode(values, *offer) for offer in offers)
    return _Shared(stored, canary, pending, pending_since, is_cut_off)


def _encode(offer: Offer, positions: dict[bytes, int]) -> list[Any]:
    def encode(keys: Mapping[str, bytes | None]) -> dict[str, int | None]:
        return {
            key: None if value is None else positions.setdefault(value, len(positions))
            for key, value in keys.items()
        }

    it, candidate, source = offer
    snapshot = it.cluster, it.index, it.revision, encode(it.keys), list(it.expired)
    if candidate is None:
        return [snapshot, source]
    changes = candidate.rollout, candidate.base, encode(candidate.keys), candidate.is_first
    return [snapshot, source, changes]


def _decode(values: list[bytes], snapshot: Any, source: Source, changes: Any = None) -> Offer:
    def decode(keys: dict[str, int | None]) -> dict[str, Any]:
        return {key: None if at is None else values[at] for key, at in keys.items()}

    candidate = None
    if changes:
        rollout, base, keys, is_first = changes
        candidate = Candidate(rollout, base, decode(keys), is_first)
    cluster, index, revision, keys, expired = snapshot
    stored = Snapshot(cluster, index, revision, decode(keys), frozenset(expired))
    return Offer(stored, candidate, source)


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:  # this child has switched to another user
        pass
    return True
