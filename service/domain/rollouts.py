"""The commands of rollouts; see :mod:`service.domain.commands`. The id of a rollout is the data
index of its :class:`StartRollout`.
"""

import enum

import msgspec

from service.domain.history import Natural
from service.domain.origin import NOBODY, Origin
from service.domain.redaction import Redacted


class NewValue(Redacted, msgspec.Struct, array_like=True, frozen=True):
    """The new value of one key in a rollout, or the deletion of the key.

    :param name: the key without the prefix of the rollout.
    :param value: None deletes the key.
    :param flags: None keeps the flags of the key.
    """

    name: bytes
    value: bytes | None
    flags: int | None = None


class Instance(Redacted, msgspec.Struct, array_like=True, frozen=True):
    """A running application in a rollout: all client processes that report the same name.

    :param processes: a short digest of the id of each process.
    """

    name: str
    processes: list[bytes]


class TrialRole(enum.IntEnum):
    """Whether an instance was chosen to try a rollout's values, and if so, whether it is the first
    in its group to try them.
    """

    NONE = 0
    CHOSEN = 1
    FIRST = 2


class Standing(enum.IntEnum):
    """Whether a rollout blames an instance's failures on the change. For example, it does not if
    the instance was already unhealthy before.
    """

    NEW = 0  # it has been neither healthy nor unhealthy yet
    COUNTS = 1
    SICK = 2  # it counts once it has been healthy
    OLD_FAILURE = 3  # it counts once it has been healthy with the change


class WitnessRecord(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=0):
    """What a rollout stores about one application instance that uses the changed keys.

    :param group: the id of its group.
    :param process: the digest of its oldest process; empty if none runs. With it, a new leader
        notices that the instance has vanished, even if the node with its reports has died too.
    :param failure: why it is failing, as a sentence without the name; empty if it is not.
    :param failures: how often it has recently begun to fail.
    :param crashes: how often it has crashed with the change.
    """

    id: bytes
    name: str
    group: bytes
    process: bytes
    role: TrialRole
    standing: Standing
    failure: str = ""
    failures: Natural = 0
    crashes: Natural = 0


class GroupState(enum.IntEnum):
    """The progress of a group's first trial, in which one instance tests the change. ``EMPTY``,
    ``UNHEALTHY``, ``SHORT_LIVED`` and ``LATE`` are reasons why the rollout has skipped the group.
    """

    PENDING = 0
    TRYING = 1
    BAKED = 2
    EMPTY = 3
    UNHEALTHY = 4
    SHORT_LIVED = 5
    LATE = 6


class GroupRecord(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=1):
    """What a rollout stores about a group: the instances with the same prefixes, settings model and
    label, which should react to a change in the same way.

    :param tries: how many instances were chosen, one after another, to try the change first.
    """

    id: bytes
    name: str
    state: GroupState
    tries: Natural = 0


FleetRecord = WitnessRecord | GroupRecord


class Progress(Redacted, msgspec.Struct, array_like=True, frozen=True):
    """How far a rollout is.

    :param confirm_ms: how long it watches the instances after the write.
    :param baseline: the number of healthy instances at its start; None before the first look.
    :param passed: the number of steps that have passed.
    :param total: the number of instances that use the changed keys now.
    :param waiting: what the rollout waits for, as the text that follows "waiting for".
    """

    confirm_ms: Natural
    baseline: Natural | None = None
    passed: Natural = 0
    total: Natural = 0
    waiting: str = ""


class StartRollout(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=79):
    """Begin the first step of a rollout. Without steps, write the keys at once.

    :param steps: for each step, the number or the percentage of instances, such as ``25%``.
    :param seen: change nothing if a key below the prefix has changed after this index.
    :param chosen: the instances of the first step.
    :param total: the number of instances that could have been chosen.
    :param confirm_ms: see :class:`Progress`; 0 for the bake time.
    :param first: the chosen instance, from level 5 on.
    :param withdraws: the ids of rollouts whose candidates contradict this change.
    """

    prefix: bytes
    keys: list[NewValue]
    steps: list[str] = []
    bake_ms: Natural = 0
    seen: Natural | None = None
    chosen: list[Instance] = []
    total: Natural = 0
    origin: Origin = NOBODY
    confirm_ms: Natural = 0
    first: WitnessRecord | None = None
    withdraws: list[Natural] = []


class UpdateRollout(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=84):
    """Store a rollout's progress, and its changed records of instances and groups. Only the leader
    proposes this command.

    :param version: change nothing unless the rollout has had exactly this number of updates.
    :param removed: the ids of the records to delete.
    """

    id: Natural
    version: Natural
    progress: Progress
    changed: list[FleetRecord] = []
    removed: list[bytes] = []


class AdvanceRollout(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=80):
    """Begin the step after ``step``. Only the leader proposes this command, and only at level 4.

    :param chosen: all instances of the new step, including those of earlier steps.
    """

    id: Natural
    step: Natural
    chosen: list[Instance]
    total: Natural


class WriteRollout(Redacted, msgspec.Struct, array_like=True, frozen=True, tag=81):
    """Write the keys of a rollout that is at ``step``. Only the leader proposes this command.

    :param watched: at level 4, the healthy instances that use the keys.
    :param acl_index: change nothing unless this is still the index of the ACL's last change.
    :param checks_version: change nothing unless the schemas still have this version.
    :param origin: who has started the rollout.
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
    :param confirms: False ends it as unconfirmed instead of done.
    """

    id: Natural
    withdraws: bool
    reason: str = ""
    failed: list[str] = []
    expected: tuple[str, Natural] | None = None
    origin: Origin = NOBODY
    confirms: bool = True


RolloutCommand = UpdateRollout | AdvanceRollout | WriteRollout | PromoteRollout | EndRollout
