"""The sentences that the log and the state contain about rollouts."""

from collections.abc import Sequence

from service.domain.rollouts import (
    Cause,
    CauseKind,
    RevertObstacle,
)
from service.domain.stored_texts.changes import REPAIR

LEADER = "the leader"
INSTANCES_FAILED = "too many instances have failed"
GATE_FAILED = "a gate has failed"


def began(id_: int, steps: Sequence[str], *, is_repair: bool = False) -> str:
    """Describe the start of a rollout."""
    return f"{_marked(id_, is_repair)} began, with the steps {', '.join(steps)}"


def drill_began(id_: int) -> str:
    """Describe the start of a drill."""
    return f"rollout {id_} began, as a drill on one instance"


def promoted(id_: int) -> str:
    """Describe a promotion before the write."""
    return f"rollout {id_} was promoted"


def wrote(id_: int, *, is_repair: bool = False) -> str:
    """Describe the write of a rollout's keys."""
    return f"{_marked(id_, is_repair)} wrote its keys"


def reverted(id_: int, change: int) -> str:
    """Describe a withdrawal after the write."""
    return f"rollout {id_} was withdrawn, and reverted change {change}"


def ended(id_: int, state: str, why: str | Cause = "") -> str:
    """Describe any other end. Of a cause, only the code is stored; the rollout has the rest."""
    if isinstance(why, Cause):
        why = "" if why.kind is CauseKind.CONFIRMED else why.kind.value
    outcome = "was withdrawn" if state == "withdrawn" else f"is {state}"
    return f"rollout {id_} {outcome}: {why}" if why else f"rollout {id_} {outcome}"


def _marked(id_: int, is_repair: bool) -> str:
    return f"rollout {id_} {REPAIR}" if is_repair else f"rollout {id_}"


_OBSTACLES = {
    RevertObstacle.LOCKED: "a key is locked",
    RevertObstacle.VALUES_NOT_KEPT: "the old values are no longer kept",
}


def not_reverted(text: str, obstacle: RevertObstacle) -> str:
    """Add to the reason for a withdrawal why the keys stay."""
    return f"{text}, but the change could not be reverted: {_OBSTACLES[obstacle]}"
