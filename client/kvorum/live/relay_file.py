"""The format of the file in which a process shares its settings with its children.

It has three records: a lease, a *base* with all the keys at some point, and the settings as
differences from that base. A process can't tell whether it has spawned children, so it always
writes the file, and a change has to be cheap however many keys there are.
"""

import io
import json
import math
import os
import struct
import time
from collections.abc import Mapping
from typing import Any, NamedTuple

from kvorum.formats.values import Keys, get_flags, tag_value
from kvorum.live.candidate import Candidate
from kvorum.live.lifecycle.shared_file import SharedFile
from kvorum.live.prefixes import Snapshot
from kvorum.live.switch import Offer

_LEASE = struct.Struct("<qd?q")
_LEASE_OFFSET, _BASE_OFFSET = 0, 64
_DIFFERENCES_FRACTION_MAX = 0.25
"""Once the differences are this large compared to the base, it's replaced."""
_Changes = Mapping[str, bytes | None]


class ParentLease(NamedTuple):
    """A parent's promise to keep its file up to date.

    :ivar until: the monotonic time at which the promise ends unless it's renewed.
    :ivar is_instance: whether the parent has registered, or is about to.
    :ivar revision: the newest revision that the parent has accepted or rejected.
    """

    pid: int = 0
    until: float = -math.inf
    is_instance: bool = False
    revision: int = 0

    @property
    def is_held(self) -> bool:
        """Whether the parent is keeping its promise."""
        return time.monotonic() < self.until and not self.is_abandoned

    @property
    def is_abandoned(self) -> bool:
        """Whether the parent has exited or closed its settings, as opposed to being paused."""
        return self.until == -math.inf or not _is_running(self.pid)


class Shared(NamedTuple):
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


class _Base(NamedTuple):
    version: bytes
    size: int
    keys: Keys


class RelayFile:
    """Reads and writes the records. A read returns None if it overlaps a write."""

    def __init__(self, file: SharedFile) -> None:
        self._file = file
        self._base = _Base(b"", 0, {})
        self._last_compared: tuple[Keys, _Changes] = ({}, {})

    def read_lease(self) -> ParentLease | None:
        """Return the writer's lease."""
        content = self._file.read(_LEASE_OFFSET)
        return ParentLease(*_LEASE.unpack(content)) if content else None

    def write_lease(self, lease: ParentLease) -> None:
        """Replace the lease."""
        self._file.write(_LEASE_OFFSET, _LEASE.pack(*lease))

    def version(self) -> bytes:
        """Return a few bytes that change whenever the settings do."""
        return self._file.version(self._file.end(_BASE_OFFSET))

    def write(self, shared: Shared) -> bool:
        """Replace the settings, and return whether that succeeded."""
        keys = shared.stored.snapshot.keys
        if not (self._base.version or self._write_base(keys)):
            return False
        record = self._encode(shared)
        if len(record) > _DIFFERENCES_FRACTION_MAX * self._base.size and self._compare(keys):
            if not self._write_base(keys):
                return False
            record = self._encode(shared)
        return self._file.write(self._file.end(_BASE_OFFSET), record)

    def read(self) -> Shared | None:
        """Return the settings."""
        if (record := self._file.read(self._file.end(_BASE_OFFSET))) is None:
            return None
        (version, offers, pending_since, is_cut_off), values = _unpack(record)
        if (base := self._read_base(bytes.fromhex(version))) is None:
            return None
        stored, canary, pending = (it and _decode_offer(it, base, values) for it in offers)
        return Shared(stored, canary, pending, pending_since, is_cut_off)

    def _write_base(self, keys: Keys) -> bool:
        record = _pack(list(keys), list(keys.values()))
        if is_written := self._file.write(_BASE_OFFSET, record):
            self._base = _Base(self._file.version(_BASE_OFFSET), len(record), keys)
            self._last_compared = keys, {}
        return is_written

    def _read_base(self, version: bytes) -> Keys | None:
        if version != self._base.version:
            before = self._file.version(_BASE_OFFSET)
            record = self._file.read(_BASE_OFFSET)
            if record is None or not before == version == self._file.version(_BASE_OFFSET):
                return None
            self._base = _Base(version, len(record), dict(zip(*_unpack(record), strict=True)))
        return self._base.keys

    def _compare(self, keys: Keys) -> _Changes:
        """Return the differences from the base. Each change asks about the same keys repeatedly."""
        if keys is not self._last_compared[0]:
            base = self._base.keys
            changes: dict[str, bytes | None] = {
                key: value
                for key, value in keys.items()
                if (old := base.get(key)) is not value and old != value
            }
            if len(base) + sum(key not in base for key in changes) > len(keys):
                changes |= dict.fromkeys(base.keys() - keys.keys())
            self._last_compared = keys, changes
        return self._last_compared[1]

    def _encode(self, shared: Shared) -> bytes:
        positions: dict[bytes, int] = {}

        def number(changes: _Changes) -> dict[str, int | None]:
            return {
                key: None if value is None else positions.setdefault(value, len(positions))
                for key, value in changes.items()
            }

        def encode(offer: Offer) -> dict[str, Any]:
            snapshot, candidate, source = offer
            return {
                "cluster": snapshot.cluster,
                "index": snapshot.index,
                "revision": snapshot.revision,
                "changes": number(self._compare(snapshot.keys)),
                "expired": list(snapshot.expired),
                "source": source,
                "candidate": candidate
                and [candidate.rollout, candidate.base, number(candidate.keys), candidate.is_first],
            }

        offers = [it and encode(it) for it in (shared.stored, shared.canary, shared.pending)]
        header = [self._base.version.hex(), offers, shared.pending_since, shared.is_cut_off]
        return _pack(header, list(positions))


def _decode_offer(fields: dict[str, Any], base: Keys, values: list[bytes]) -> Offer:
    def look_up(positions: dict[str, int | None]) -> _Changes:
        return {key: None if at is None else values[at] for key, at in positions.items()}

    changed = {**base, **look_up(fields["changes"])}
    keys = {key: value for key, value in changed.items() if value is not None}
    snapshot = Snapshot(
        fields["cluster"], fields["index"], fields["revision"], keys, frozenset(fields["expired"])
    )
    if candidate := fields["candidate"]:
        rollout, base_index, changes, is_first = candidate
        candidate = Candidate(rollout, base_index, look_up(changes), is_first)
    return Offer(snapshot, candidate, fields["source"])


def _pack(header: object, values: list[bytes]) -> bytes:
    """Return a line of JSON, followed by the values, which would be slow to encode."""
    line = json.dumps([header, list(map(len, values)), list(map(get_flags, values))])
    return b"".join([line.encode(), b"\n", *values])


def _unpack(record: bytes) -> tuple[Any, list[bytes]]:
    stream = io.BytesIO(record)
    header, sizes, flags = json.loads(stream.readline())
    return header, list(map(tag_value, map(stream.read, sizes), flags))


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:  # this child has switched to another user
        pass
    return True
