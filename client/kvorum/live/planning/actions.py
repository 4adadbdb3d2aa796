"""What a planner asks for.

Only the last action of a step can have a result, which must be the planner's next event.
"""

from dataclasses import dataclass

from kvorum.live.candidate import Candidate
from kvorum.live.prefixes import Snapshot


@dataclass(frozen=True, slots=True)
class Read:
    """Read the current keys. The result is ``KeysRead`` or ``ReadFailed``."""


@dataclass(frozen=True, slots=True)
class ReadPast:
    """Read the keys as they were at an index. The result is ``PastRead`` or ``ReadFailed``."""

    index: int


@dataclass(frozen=True, slots=True)
class Validate:
    """Find out what ``Apply`` would do, without doing it. The result is ``Validated``."""

    snapshot: Snapshot
    candidate: Candidate | None


@dataclass(frozen=True, slots=True)
class Apply:
    """Offer keys to the application, with any canary values on top. The result is ``Applied``."""

    snapshot: Snapshot
    candidate: Candidate | None


@dataclass(frozen=True, slots=True)
class FallBack:
    """Go from canary values to the last keys that were offered. The result is ``Applied``.

    :ivar rejected: the values to keep reporting as rejected, or None if they've expired.
    """

    rejected: Candidate | None


@dataclass(frozen=True, slots=True)
class Follow:
    """Watch for changes after this read, unless a watch is already open."""

    snapshot: Snapshot


@dataclass(frozen=True, slots=True)
class Reconnect:
    """Close the watch, and read the keys again without delay."""


@dataclass(frozen=True, slots=True)
class AvoidNode:
    """Treat the last read as a failure, because that node is lagging."""


@dataclass(frozen=True, slots=True)
class Rewind:
    """Forget the revisions seen so far, because the cluster has lost some of them."""


@dataclass(frozen=True, slots=True)
class Restore:
    """Forgive rejected keys, and reapply the current settings if the application has lost them.

    If it takes turns, the loss counts as a change instead, which the next ``Apply`` repairs.
    """


Action = (
    Read
    | ReadPast
    | Validate
    | Apply
    | FallBack
    | Follow
    | Reconnect
    | AvoidNode
    | Rewind
    | Restore
)
