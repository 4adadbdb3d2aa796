"""The two outcomes of parsing a snapshot: valid settings, or a rejection."""

import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Generic, Literal, NamedTuple, TypeVar

from kvorum.live.errors import Invalid, rejection
from kvorum.live.models.fields import Keys
from kvorum.live.prefixes import Prefixes, Snapshot

T = TypeVar("T")
Source = Literal["cluster", "stale", "history", "copy", "trial", "file", "fixed"]


@dataclass(frozen=True, slots=True)
class State(Generic[T]):
    """Validated settings and their source.

    :ivar keys: the merged keys that ``value`` was parsed from.
    """

    value: T = field(repr=False)
    keys: Keys = field(repr=False)
    source: Source
    snapshot: Snapshot


class Rejected(NamedTuple):
    """A snapshot that the process rejected, and why."""

    snapshot: Snapshot
    problem: Invalid
    is_from_callback: bool = False


def parse_snapshot(
    prefixes: Prefixes, parse: Callable[[Keys], T], snapshot: Snapshot, source: Source
) -> State[T] | Rejected:
    """Parse a snapshot's keys into settings. Return :class:`Rejected` if they are invalid."""
    try:
        keys = prefixes.merge(snapshot.keys, snapshot.expired)
        return State(parse(keys), keys, source, snapshot)
    except (Exception, SystemExit) as error:  # from the application's code
        if isinstance(error, SystemExit) and threading.current_thread() is threading.main_thread():
            raise  # this may be a real exit, such as from a signal handler
        return Rejected(snapshot, rejection(error, snapshot.keys.values()))
