"""Passes a process's settings to its children, which have no thread or connection of their own.

The parent writes its keys to a :class:`SharedFile`, and a child looks for changes whenever it reads
its settings. A forked child inherits the file, and a spawned one finds it among its parent's.
"""

import json
import math
import os
import struct
import threading
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from kvorum.live.canary import Candidate
from kvorum.live.lifecycle import process
from kvorum.live.lifecycle.shared_file import SharedFile
from kvorum.live.prefixes import Snapshot
from kvorum.live.state import Source
from kvorum.live.switch import Offer, SettingsSwitcher

_POLL_SECONDS = 0.02
_LEASE = struct.Struct("<qd")
"""The parent's PID, and the monotonic time at which it counts as gone unless it renews this."""
_LEASE_OFFSET, _SETTINGS_OFFSET = 0, 64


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


def stored_by(parent: SharedFile) -> Offer | None:
    """Return a parent's stored settings, or None if it no longer updates them."""
    lease = parent.read(_LEASE_OFFSET)
    shared = _read(parent) if lease and _is_held(lease) else None
    return shared.stored if shared else None


class Relay:
    """One process's end of the file: it either shares its own settings or follows its parent's.

    :param lease_seconds: how long children wait for a call to :meth:`renew`.
    :param parent: the file to follow, in a spawned child.
    :ivar is_cut_off: whether the process that watches the cluster has lost contact with it.
    :ivar due_at: the monotonic time at which a child should next call :meth:`follow`.
    """

    def __init__(
        self, switch: SettingsSwitcher[Any], lease_seconds: float, parent: SharedFile | None = None
    ) -> None:
        self.is_cut_off = False
        self._switch = switch
        self._lease_seconds = lease_seconds
        self._file = parent
        self._version = self._lease = b""
        self._stored: Offer | None = None
        self.start_following()

    def start_following(self) -> None:
        """Stop writing to the file, which now belongs to this process's parent."""
        self.due_at = -math.inf
        self._started_at = process.current.forked_at or time.monotonic()
        self._lock = threading.RLock()
        self._is_sharing = self._is_updating = False

    def start_sharing(self, name: str) -> None:
        """Create a file for this process's children, and keep it up to date."""
        self.due_at = math.inf
        self._file, self._is_sharing = SharedFile.create(name), True
        self._switch.announce = self._share
        self._share(None)
        self.renew()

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
        self._write_lease(-math.inf)
        self._file, self._is_sharing, self.due_at = None, False, math.inf

    def follow(self, orphaned: Callable[[], None] = lambda: None) -> None:
        """Switch to the parent's settings. Thread-safe.

        :param orphaned: called if the parent is gone, once its canary values have been dropped.
        """
        with self._lock:
            if self._is_updating or self.due_at == math.inf:  # a validator may read the settings
                return
            self._is_updating = True
            try:
                self._update()
                self.due_at = time.monotonic() + _POLL_SECONDS
                if not (self._lease and _is_held(self._lease)):
                    self.is_cut_off = True
                    if self._stored:
                        self._switch.offer(*self._stored)
                    orphaned()
            finally:
                self._is_updating = False

    def _update(self) -> None:
        if (file := self._file) is None:
            return
        self._lease = file.read(_LEASE_OFFSET) or self._lease
        version = file.version(_SETTINGS_OFFSET)
        if version != self._version and (shared := _read(file)):
            self._switch.offer(*(shared.canary or shared.stored))
            if shared.pending and self._started_at >= shared.pending_since:
                self._switch.offer(*shared.pending)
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
        offers = [offer and _encode(offer) for offer in (self._stored, canary, pending)]
        content = json.dumps([offers, time.monotonic(), self.is_cut_off])
        if file.write(_SETTINGS_OFFSET, content.encode()):
            self._version = file.version(_SETTINGS_OFFSET)
        else:
            self.close()

    def _write_lease(self, until: float) -> None:
        if self._is_sharing and (file := self._file):
            self._lease = _LEASE.pack(os.getpid(), until)
            file.write(_LEASE_OFFSET, self._lease)


def _read(file: SharedFile) -> _Shared | None:
    if (content := file.read(_SETTINGS_OFFSET)) is None:
        return None
    offers, pending_since, is_cut_off = json.loads(content)
    stored, canary, pending = (offer and _decode(*offer) for offer in offers)
    return _Shared(stored, canary, pending, pending_since, is_cut_off)


def _encode(offer: Offer) -> list[Any]:
    snapshot, candidate, source = offer
    if candidate is None:
        return [snapshot.to_json(), source]
    written = candidate.apply_to(Snapshot("", 0, 0, {})).to_json()
    changes = candidate.rollout, candidate.base, list(candidate.keys), written, candidate.is_first
    return [snapshot.to_json(), source, changes]


def _decode(snapshot: dict[str, Any], source: Source, changes: list[Any] | None = None) -> Offer:
    candidate = None
    if changes:
        rollout, base, names, written, is_first = changes
        values = Snapshot.from_json(written).keys
        candidate = Candidate(rollout, base, {name: values.get(name) for name in names}, is_first)
    return Offer(Snapshot.from_json(snapshot), candidate, source)


def _is_held(lease: bytes) -> bool:
    pid, until = _LEASE.unpack(lease)
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:  # this child has switched to another user
        pass
    return bool(time.monotonic() < until)
