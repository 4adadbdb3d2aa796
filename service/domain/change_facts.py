"""What the history records about a change besides its keys and its author."""

from enum import StrEnum

import msgspec
from msgspec.structs import replace


class Action(StrEnum):
    """The operation behind a change. The values are replicated, so they must not change."""

    REVERT = "revert"
    ROLLBACK = "rollback"
    DRILL_STARTED = "drill"
    ROLLOUT_STARTED = "started"
    ROLLOUT_PROMOTED = "promoted"
    ROLLOUT_WRITTEN = "written"
    ROLLOUT_DONE = "done"
    ROLLOUT_UNCONFIRMED = "unconfirmed"
    ROLLOUT_ABORTED = "aborted"
    ROLLOUT_REVERTED = "reverted"


class ChangeFacts(
    msgspec.Struct, array_like=True, frozen=True, kw_only=True, forbid_unknown_fields=True
):
    """What a change did. This is replicated, so changing the fields needs a new feature level.

    :ivar action: None for a direct write, and for changes to ACLs, schemas, and the like.
    :ivar rollout: the ID of the rollout that the action applies to.
    :ivar target: the index of the reverted change, or the index that a rollback returned to.
    :ivar superseded: the IDs of other rollouts that were aborted to make way for this change.
    :ivar is_emergency: whether the change bypassed a protection rule, either by skipping the canary
        phase or as a repair.
    :ivar is_repair: whether the change started or wrote a rollout that was declared as a repair.
    """

    action: Action | None = None
    rollout: int | None = None
    target: int | None = None
    superseded: tuple[int, ...] = ()
    is_emergency: bool = False
    is_repair: bool = False

    @property
    def is_undo(self) -> bool:
        """Whether the change is a revert or a rollback."""
        return self.action in (Action.REVERT, Action.ROLLOUT_REVERTED, Action.ROLLBACK)

    @property
    def reverts(self) -> int | None:
        """The index of the change that this one reverted, if any."""
        return None if self.action is Action.ROLLBACK else self.target

    @property
    def first_rollout(self) -> int | None:
        """The ID of the first rollout that the change affected, if any."""
        return self.superseded[0] if self.superseded else self.rollout

    def merge(self, other: "ChangeFacts") -> "ChangeFacts":
        """Combine the facts of two notices about one change. At most one may have an action."""
        main = self if self.action else other
        return replace(
            main,
            superseded=self.superseded + other.superseded,
            is_emergency=self.is_emergency or other.is_emergency,
        )


NO_FACTS = ChangeFacts()
