"""The planner's states, and every transition between them.

The planner works out what an event means, which is a :class:`Trigger`, and looks up the next state
here. Entering a state starts its work, even if it's the same state again.

A Python application takes each change at once, and so usually only alternates between ``CURRENT``
and ``APPLY``. For ``kvorum exec`` and the sidecar, a change means a restart or a reload, so they
*settle* first: they wait until a script has finished its writes. If they restart an
application that has a health check, they then *queue*, so that the rest of its group keeps serving.
"""

from enum import Enum, auto


class State(Enum):
    """What a process is doing about its settings."""

    CURRENT = auto()
    """Waiting for news. It has nothing to apply, or can't reach the cluster."""
    VALIDATE = auto()
    """Finding out whether the newest keys would change anything."""
    SETTLE = auto()
    """Waiting for an interval without changes, which a read then confirms."""
    QUEUE = auto()
    """Waiting for a turn to restart. The process keeps its place while newer keys settle."""
    APPLY = auto()
    """Offering keys to the application."""
    SEARCH = auto()
    """Looking through the history for a valid revision that was skipped before a rejected one."""
    FALL_BACK = auto()
    """Dropping canary values. This makes no requests, since the cluster may be unreachable."""


class Trigger(Enum):
    """A reason to enter a state. The *target* is the keys that the process means to apply next."""

    UNCHECKED = auto()
    """It isn't known yet what the newest keys would do."""
    UNSETTLED = auto()
    """The target is a change, and more writes may follow."""
    READY = auto()
    """The target is a change and has settled, and the process has its turn if it needs one."""
    NEEDS_TURN = auto()
    """The target is a change and has settled, but other processes may be restarting."""
    HARMLESS = auto()
    """Applying the target is only bookkeeping, or the application never waits."""
    CANARY_STARTED = auto()
    """There are new canary values. Without turns, the rollout has chosen the time for them."""
    CANARY_ENDED = auto()
    """The cluster has taken back the canary values that an application without turns is running."""
    CANARY_LOST = auto()
    """The canary values have failed, or their lease has run out."""
    SKIPPED = auto()
    """The newest keys were rejected, and there are untried revisions before them."""
    READ_FAILED = auto()
    """The keys can't be confirmed. The next connection starts over."""
    DONE = auto()


TRANSITIONS: dict[State, dict[Trigger, State]] = {
    State.CURRENT: {
        Trigger.UNCHECKED: State.VALIDATE,
        Trigger.HARMLESS: State.APPLY,
        Trigger.CANARY_STARTED: State.APPLY,
        Trigger.CANARY_LOST: State.FALL_BACK,
        Trigger.READ_FAILED: State.CURRENT,
    },
    State.VALIDATE: {
        Trigger.UNSETTLED: State.SETTLE,
        Trigger.READY: State.APPLY,
        Trigger.NEEDS_TURN: State.QUEUE,
        Trigger.HARMLESS: State.APPLY,
        Trigger.CANARY_ENDED: State.APPLY,
    },
    State.SETTLE: {
        Trigger.UNSETTLED: State.SETTLE,
        Trigger.UNCHECKED: State.VALIDATE,
        Trigger.READY: State.APPLY,
        Trigger.NEEDS_TURN: State.QUEUE,
        Trigger.CANARY_STARTED: State.APPLY,
        Trigger.CANARY_LOST: State.FALL_BACK,
        Trigger.READ_FAILED: State.CURRENT,
    },
    State.QUEUE: {
        Trigger.UNCHECKED: State.VALIDATE,
        Trigger.READY: State.APPLY,
        Trigger.CANARY_LOST: State.FALL_BACK,
        Trigger.READ_FAILED: State.CURRENT,
    },
    State.APPLY: {
        Trigger.SKIPPED: State.SEARCH,
        Trigger.HARMLESS: State.APPLY,
        Trigger.DONE: State.CURRENT,
    },
    State.SEARCH: {
        Trigger.SKIPPED: State.SEARCH,
        Trigger.UNSETTLED: State.SETTLE,
        Trigger.READY: State.APPLY,
        Trigger.NEEDS_TURN: State.QUEUE,
        Trigger.HARMLESS: State.APPLY,
    },
    State.FALL_BACK: {
        Trigger.DONE: State.CURRENT,
    },
}
