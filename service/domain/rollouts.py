"""The commands of rollouts; see :mod:`service.domain.commands`. The id of a rollout is the data
index of its :class:`StartRollout`.
"""

import msgspec

from service.domain.history import Natural
from service.domain.origin import NOBODY, Origin
from service.domain.redaction import Redacted


class NewValue(Redacted, msgspec.Struct, array_like=True, frozen=True):
    """What a change makes of a key.

    :param name: the key without the prefix of the rollout.
    :param value: None deletes the key.
    :param flags: None keeps the flags of the key.
    """

    name: bytes
    value: bytes | None
    flags: int | None = None


class Instance(Redacted, msgspec.Struct, array_like=True, frozen=True):
    """All processes with one name.

    :param processes: a short digest of the id of each process.
    """

    name: str
    processes: list[bytes]


class StartRollout(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=79):
    """Begin the first step of a rollout. Without steps, write the keys at once.

    :param steps: for each step, the number or the percentage of instances, such as ``25%``.
    :param seen: change nothing if a key below the prefix has changed after this index.
    :param chosen: the instances of the first step.
    :param total: the number of instances that could have been chosen.
    """

    prefix: bytes
    keys: list[NewValue]
    steps: list[str] = []
    bake_ms: Natural = 0
    seen: Natural | None = None
    chosen: list[Instance] = []
    total: Natural = 0
    origin: Origin = NOBODY


class AdvanceRollout(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=80):
    """Begin the step after ``step``. Only the leader proposes this command.

    :param chosen: all instances of the new step, including those of earlier steps.
    """

    id: Natural
    step: Natural
    chosen: list[Instance]
    total: Natural


class WriteRollout(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=81):
    """Write the keys of a rollout that is at ``step``. Only the leader proposes this command.

    :param watched: the healthy instances that use the keys.
    :param acl_index: change nothing unless this is still the index of the ACL's last change.
    :param checks_version: the same for the rules for values.
    :param origin: that of the rollout.
    """

    id: Natural
    step: Natural
    watched: list[Instance]
    acl_index: Natural
    checks_version: Natural
    origin: Origin = NOBODY


class PromoteRollout(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=82):
    """Let the leader skip the remaining steps. If the keys are written, end the rollout as done."""

    id: Natural
    origin: Origin = NOBODY


class EndRollout(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=83):
    """End a rollout. If it is withdrawn after its keys were written, revert this change.

    :param withdraws: False ends a rollout whose keys are written as done.
    :param reason: continues a sentence that begins with "withdrawn:".
    :param failed: the names of the instances that have caused this.
    :param expected: change nothing unless the rollout still has this state and this step.
    """

    id: Natural
    withdraws: bool
    reason: str = ""
    failed: list[str] = []
    expected: tuple[str, Natural] | None = None
    origin: Origin = NOBODY


RolloutCommand = AdvanceRollout | WriteRollout | PromoteRollout | EndRollout
