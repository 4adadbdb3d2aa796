"""What a planner is told: news from outside, and the results of its actions."""

from dataclasses import dataclass
from enum import Enum, auto

from kvorum.live.candidate import Lease
from kvorum.live.planning.queue import TurnRequest
from kvorum.live.prefixes import Snapshot


@dataclass(frozen=True, slots=True)
class KeysRead:
    """A node returned the current keys, either for ``Read`` or to start a new connection.

    The request must have started after the previous event. Otherwise, an answer that a later change
    has overtaken would look like data loss.
    """

    snapshot: Snapshot


@dataclass(frozen=True, slots=True)
class KeysChanged:
    """The watch delivered a change, or several at once if ``has_skipped`` is true."""

    snapshot: Snapshot
    has_skipped: bool = False


@dataclass(frozen=True, slots=True)
class PastRead:
    """The result of ``ReadPast``."""

    snapshot: Snapshot


@dataclass(frozen=True, slots=True)
class ReadFailed:
    """Either kind of read failed."""


@dataclass(frozen=True, slots=True)
class Assigned:
    """The cluster has granted, renewed, or ended a lease on canary values."""

    lease: Lease


@dataclass(frozen=True, slots=True)
class CanaryRejected:
    """The application has rejected canary values that it had accepted at first."""


@dataclass(frozen=True, slots=True)
class RetryWanted:
    """The application wants another try at the newest keys."""


@dataclass(frozen=True, slots=True)
class TurnAnswered:
    """The cluster has answered a request for a turn.

    :ivar ahead: how many batches have to restart first, or None if the request failed.
    :ivar unreachable: how many nodes' reports weren't counted.
    """

    request: TurnRequest
    ahead: int | None
    unreachable: int = 0


@dataclass(frozen=True, slots=True)
class Unhealthy:
    """The application is failing its health check while it waits, so a restart costs nothing."""


@dataclass(frozen=True, slots=True)
class TimerFired:
    """The planner's deadline has passed."""


@dataclass(frozen=True, slots=True)
class Validated:
    """The result of ``Validate``.

    :ivar is_change: whether ``Apply`` would give the application different settings.
    """

    is_valid: bool
    is_change: bool


class Verdict(Enum):
    """What the application made of some stored keys."""

    ACCEPTED = auto()
    INVALID = auto()
    REFUSED = auto()
    """They passed validation, but a callback failed."""


@dataclass(frozen=True, slots=True)
class Applied:
    """The result of ``Apply`` or ``FallBack``.

    :ivar stored: the newest stored keys that the application has accepted.
    :ivar is_canary: whether it's now running canary values.
    """

    verdict: Verdict
    stored: Snapshot
    is_canary: bool


Event = (
    KeysRead
    | KeysChanged
    | PastRead
    | ReadFailed
    | Assigned
    | CanaryRejected
    | RetryWanted
    | TurnAnswered
    | Unhealthy
    | TimerFired
    | Validated
    | Applied
)
