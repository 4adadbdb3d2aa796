"""Rollout messages that are replicated, and so must never be reworded."""

from service.domain.rollouts import RevertObstacle

LEADER = "the leader"
INSTANCES_FAILED = "too many instances have failed"
GATE_FAILED = "a gate has failed"


_OBSTACLES = {
    RevertObstacle.LOCKED: "a key is locked",
    RevertObstacle.VALUES_NOT_KEPT: "the old values are no longer kept",
}


def not_reverted(text: str, obstacle: RevertObstacle) -> str:
    """Extend a rollout's abort reason to explain why its keys weren't reverted."""
    return f"{text}, but the change could not be reverted: {_OBSTACLES[obstacle]}"


def reported_by(text: str, accessors: list[str], count_max: int) -> str:
    """Extend a revert's reason with the first ``count_max`` tokens that reported failures."""
    tokens = ", ".join(f"token {accessor}" for accessor in accessors[:count_max])
    more = f", and {len(accessors) - count_max} more" if len(accessors) > count_max else ""
    return f"{text}, as reported by {tokens}{more}"
