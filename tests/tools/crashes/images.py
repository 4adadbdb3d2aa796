"""Crash images: the possible file contents after a crash, built from recorded system calls.

There are three kinds of crash:

* ``kill``: the process dies between two system calls. All writes survive, synced or not.
* ``torn``: the process dies partway through a write, at a multiple of 512 bytes.
* ``power``: some or all unsynced data is lost. Each 512-byte sector retains some prefix of its
  unsynced writes, and directory entries revert to any point since the directory was last synced.
  Only directory changes are assumed to reach the disk in order.
"""

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.tools.crashes.recording import (
    Closed,
    Event,
    MadeDirectory,
    Marked,
    Opened,
    Removed,
    Renamed,
    Synced,
    Truncated,
    Wrote,
)

SECTOR_BYTES = 512
KILL = "kill"
TORN = "torn"
POWER = "power"
CLASSES = (KILL, TORN, POWER)

POWER_VARIANTS = ("nothing", "few", "half", "most", "names only", "data only")
"""How much unsynced data survives a power loss."""

_CHANCES = {
    "nothing": 0.0,
    "few": 0.1,
    "half": 0.5,
    "most": 0.9,
    "names only": 0.0,
    "data only": 1.0,
}

Files = dict[str, bytes | None]
"""File contents by path, with None for directories."""


class CrashPoint(NamedTuple):
    """A crash point in a recording.

    :param event: the number of events before the crash.
    :param detail: the number of bytes written for a torn write, or the index into
        ``POWER_VARIANTS`` for a power loss.
    """

    kind: str
    event: int
    detail: int = 0


class Image(NamedTuple):
    """The files after a crash, and the number of operations that were acknowledged before it."""

    place: CrashPoint
    files: Files
    marks: int


@dataclass(slots=True, eq=False)
class _File:
    """A simulated inode, with its durable content, pending writes, and cached content."""

    durable: bytearray = field(default_factory=bytearray)
    current: bytearray = field(default_factory=bytearray)
    pending: list[Wrote | Truncated] = field(default_factory=list)

    def change(self, event: Wrote | Truncated) -> None:
        _change(self.current, event)
        self.pending.append(event)

    def sync(self) -> None:
        for event in self.pending:
            _change(self.durable, event)
        self.pending.clear()

    def fail_to_sync(self) -> None:
        """Simulate a failed fsync, which marks dirty pages as clean without writing them.

        Reads still return the data, and later syncs succeed without persisting it.
        """
        self.pending.clear()

    def after_power_loss(self, chance: float, chosen: random.Random) -> bytes:
        """Return the content after a power loss.

        Each sector retains a prefix of its pending writes, and any subset of truncations survives.
        A chance of 0 drops all pending changes, and 1 keeps them all.
        """
        if chance == 0.0:
            return bytes(self.durable)
        found = bytearray(self.durable)
        reached: dict[int, int] = {}
        for number, event in enumerate(self.pending):
            if isinstance(event, Truncated):
                if chosen.random() < chance:
                    _change(found, event)
                continue
            for piece in _sectors(event):
                sector = piece.offset // SECTOR_BYTES
                if sector not in reached:
                    reached[sector] = (
                        len(self.pending)
                        if chosen.random() < chance
                        else number + chosen.randrange(2)
                    )
                if number < reached[sector]:
                    _change(found, piece)
        return bytes(found)


class Playback:
    """A simulated file system that replays a recording one event at a time."""

    def __init__(self) -> None:
        self.marks = 0
        self._names: dict[str, _File | None] = {}
        self._durable_names: dict[str, _File | None] = {}
        self._pending_names: list[dict[str, _File | None]] = []
        self._open: dict[int, _File | str] = {}

    def play(self, event: Event) -> None:
        """Apply one event."""
        match event:
            case Marked():
                self.marks += 1
            case Opened():
                self._opened(event)
            case Closed():
                self._open.pop(event.descriptor, None)
            case Wrote() | Truncated():
                self.file(event.descriptor).change(event)
            case Synced():
                self._synced(event)
            case Renamed():
                self._rename(event.path, event.to)
            case Removed():
                self._name(event.path, gone=True)
            case MadeDirectory():
                self._name(event.path, None)

    def file(self, descriptor: int) -> _File:
        """Look up an open file by descriptor."""
        found = self._open[descriptor]
        if isinstance(found, str):
            raise TypeError(f"{found} is a directory")
        return found

    def now(self) -> Files:
        """Return the files as a running process would see them."""
        return {
            path: None if file is None else bytes(file.current)
            for path, file in self._names.items()
        }

    def after_kill(self, torn: Wrote | None = None) -> Files:
        """Return the image left by killing the process now, optionally partway through a write."""
        files = self.now()
        if torn is not None:
            for path, file in self._names.items():
                if file is self._open[torn.descriptor] and file is not None:
                    content = bytearray(file.current)
                    _change(content, torn)
                    files[path] = bytes(content)
        return files

    def after_power_loss(self, variant: str, chosen: random.Random) -> Files:
        """Return an image left by losing power now."""
        chance = _CHANCES[variant]
        moments = [self._durable_names, *self._pending_names]
        if variant == "names only":
            names = moments[-1]
        elif variant in {"nothing", "data only"}:
            names = moments[0]
        else:
            names = chosen.choice(moments)
        return {
            path: None if file is None else file.after_power_loss(chance, chosen)
            for path, file in names.items()
        }

    @property
    def unsynced(self) -> bool:
        """Whether there are unsynced changes."""
        return bool(self._pending_names) or any(
            file is not None and file.pending for file in self._names.values()
        )

    def _opened(self, event: Opened) -> None:
        if event.path not in self._names and event.creates:
            self._name(event.path, _File())
        found = self._names.get(event.path)
        if found is None:
            self._open[event.descriptor] = event.path
            return
        self._open[event.descriptor] = found
        if event.empties:
            found.change(Truncated(event.descriptor, 0))

    def _synced(self, event: Synced) -> None:
        found = self._open[event.descriptor]
        if isinstance(found, _File):
            if event.failed:
                found.fail_to_sync()
            else:
                found.sync()
        elif not event.failed:
            self._sync_names(found)

    def _sync_names(self, directory: str) -> None:
        # Directory changes become durable in order, so this also persists earlier changes to other
        # directories.
        last = 0
        for number, (before, after) in enumerate(
            zip([self._durable_names, *self._pending_names], self._pending_names, strict=False), 1
        ):
            if any(
                _parent(path) == directory
                for path in before.keys() ^ after.keys() | _moved(before, after)
            ):
                last = number
        if last:
            self._durable_names = self._pending_names[last - 1]
            del self._pending_names[:last]

    def _name(self, path: str, file: _File | None = None, *, gone: bool = False) -> None:
        if gone:
            self._names.pop(path, None)
        else:
            self._names[path] = file
        self._pending_names.append(dict(self._names))

    def _rename(self, path: str, to: str) -> None:
        self._names[to] = self._names.pop(path)
        self._pending_names.append(dict(self._names))


def places(events: Sequence[Event]) -> dict[str, list[CrashPoint]]:
    """List crash points by kind, skipping those that produce the same image as an adjacent one."""
    found: dict[str, list[CrashPoint]] = {kind: [] for kind in CLASSES}
    playback = Playback()
    changed = True
    for number, event in enumerate(events):
        if changed or isinstance(event, Marked):
            found[KILL].append(CrashPoint(KILL, number))
        if isinstance(event, Wrote):
            found[TORN] += [
                CrashPoint(TORN, number, size)
                for size in range(SECTOR_BYTES, len(event.data), SECTOR_BYTES)
            ]
        if (changed or isinstance(event, Marked | Synced)) and playback.unsynced:
            found[POWER] += [
                CrashPoint(POWER, number, variant) for variant in range(len(POWER_VARIANTS))
            ]
        changed = not isinstance(event, Closed | Synced) and not (
            isinstance(event, Opened) and not event.creates
        )
        playback.play(event)
    found[KILL].append(CrashPoint(KILL, len(events)))
    return found


def choose(
    found: dict[str, list[CrashPoint]], count: int, chosen: random.Random
) -> list[CrashPoint]:
    """Sample ``count`` crash points evenly across kinds, or return them all if ``count`` is 0."""
    if not count:
        return sorted(
            (place for kind in CLASSES for place in found[kind]), key=lambda place: place.event
        )
    picked: list[CrashPoint] = []
    for position, kind in enumerate(sorted(CLASSES, key=lambda kind: len(found[kind]))):
        share = (count - len(picked)) // (len(CLASSES) - position)
        picked += chosen.sample(found[kind], min(share, len(found[kind])))
    return sorted(picked, key=lambda place: place.event)


def images(events: Sequence[Event], wanted: Sequence[CrashPoint], seed: int) -> Iterator[Image]:
    """Build an image for each crash point. The points must be sorted.

    Each power loss has its own random generator, so an image depends only on the seed and the
    point.
    """
    playback = Playback()
    played = 0
    for place in wanted:
        for event in events[played : place.event]:
            playback.play(event)
        played = place.event
        if place.kind == POWER:
            drawn = random.Random(f"{seed}/{place.event}/{place.detail}")
            yield Image(
                place,
                playback.after_power_loss(POWER_VARIANTS[place.detail], drawn),
                playback.marks,
            )
            continue
        torn = None
        if place.kind == TORN:
            event = events[place.event]
            if not isinstance(event, Wrote):
                raise TypeError(f"event {place.event} is no write")
            torn = event.__class__(event.descriptor, event.offset, event.data[: place.detail])
        yield Image(place, playback.after_kill(torn), playback.marks)


def _change(content: bytearray, event: Wrote | Truncated) -> None:
    if isinstance(event, Truncated):
        del content[event.length :]
        content.extend(bytes(event.length - len(content)))
        return
    content.extend(bytes(max(0, event.offset - len(content))))
    content[event.offset : event.offset + len(event.data)] = event.data


def _sectors(event: Wrote) -> Iterator[Wrote]:
    """Split a write at sector boundaries."""
    begin, end = event.offset, event.offset + len(event.data)
    while begin < end:
        until = min(end, (begin // SECTOR_BYTES + 1) * SECTOR_BYTES)
        yield Wrote(
            event.descriptor, begin, event.data[begin - event.offset : until - event.offset]
        )
        begin = until


def _parent(path: str) -> str:
    return path.rpartition("/")[0]


def _moved(before: dict[str, _File | None], after: dict[str, _File | None]) -> set[str]:
    return {path for path in before.keys() & after.keys() if before[path] is not after[path]}
