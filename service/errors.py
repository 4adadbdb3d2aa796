"""The errors of the server, and their hierarchy.

::

    KvorumError                   in the package kvorum; also the base of the client's errors
    ├── SettingsInvalid           the settings are invalid; lists all problems
    ├── CommandInvalid            the bytes are not a command
    ├── CommandUnknown            the command belongs to a later version
    ├── UpgradeNeeded             the next log entry has a command of a later version
    ├── StateUnreadable           the state file can't be opened
    │   ├── DataTooOld            the data is from below the baseline feature level
    │   └── StateDamaged          the state file is damaged
    ├── ForeignDirectory          the data directory belongs to another node
    ├── FormationFailed           the members' settings or releases don't fit, or a name is in use
    └── BackendError              the agent did not carry out a request
        ├── NoLeader
        ├── NodeBehind            there is a leader, but this node hasn't applied its writes
        ├── RequestRejected
        │   └── RequestFailed
        ├── LevelTooLow           the cluster needs a higher feature level
        └── OutcomeUnknown

The attribute ``outcome`` of an error says whether the operation certainly had no effect. HTTP
statuses and exit codes depend on ``outcome``.
"""

from kvorum.errors import UNKNOWN, KvorumError


class SettingsInvalid(KvorumError):
    """The settings can't be used.

    :param problems: one text for each problem. The text names the setting, its value and the
        allowed values.
    """

    exit_code = 2
    heading = "the settings can't be used:"

    def __init__(self, problems: tuple[str, ...]) -> None:
        super().__init__("\n".join(problems))
        self.problems = problems


class CommandInvalid(KvorumError):
    """The bytes are not a command of any version. A leader does not append such bytes to the log.
    If the log contains such bytes anyway, a node treats them like a command that failed.
    """


class CommandUnknown(KvorumError):
    """The command belongs to a later version. A node never skips such a command.

    :param needs: the feature level that the command needs.
    :param has: the highest level that this version supports.
    """

    def __init__(self, needs: int, has: int) -> None:
        super().__init__(
            f"a command of feature level {needs}; this version knows level {has}; start a newer"
            " version"
        )
        self.needs = needs
        self.has = has


class UpgradeNeeded(KvorumError):
    """The next log entry contains a command of a later version. A node never skips such an entry,
    so the node applies no further entries until it is upgraded.

    :param index: the index of the entry.
    :param reason: the reason why the entry can't be applied.
    :param results: the results of the earlier entries in the same batch.
    """

    def __init__(self, index: int, reason: CommandUnknown, results: list[bytes]) -> None:
        super().__init__(str(reason))
        self.index = index
        self.results = results


class StateUnreadable(KvorumError):
    """The state file can't be opened, or another program wrote it."""

    exit_code = 3


class StateDamaged(StateUnreadable):
    """The state file is damaged or missing, or can't be verified. No part of the file may be
    used.
    """


class DataTooOld(StateUnreadable):
    """A state file, Raft snapshot, or log entry is from below the baseline feature level."""


class ForeignDirectory(KvorumError):
    """The data directory belongs to another node, another cluster or a newer version."""

    exit_code = 3


class FormationFailed(KvorumError):
    """The settings of the initial members do not match, another node with the same name is
    running, or a member's release is too old.
    """

    exit_code = 4


class BackendError(KvorumError):
    """The agent did not carry out a request."""


class NoLeader(BackendError):
    """No leader was found in time. The command was not submitted.

    :param reason: the details, such as the unreachable members. They are not part of the error's
        text, because Consul's clients compare this text.
    """

    def __init__(self, reason: str = "") -> None:
        super().__init__("No cluster leader")
        self.reason = reason


class NodeBehind(BackendError):
    """There is a leader, but this node hasn't applied its writes yet. The request had no effect.

    :param reason: what the node is waiting for.
    """

    def __init__(self, reason: str) -> None:
        # Released Python clients only retry a 500 on the same node if it mentions the leader.
        super().__init__(f"Node is behind the leader's log: {reason}")


class RequestRejected(BackendError):
    """The request was rejected before it had an effect. The error message contains the reason."""


class RequestFailed(RequestRejected):
    """A replicated command failed on all nodes while they applied it. The command changed nothing.
    If the client repeats the command, it fails again.
    """


class LevelTooLow(BackendError):
    """The request was rejected, because a member may run an earlier version that does not support
    the command.

    :param needs: the feature level that the command needs.
    :param has: the level of the cluster.
    """

    def __init__(self, needs: int, has: int) -> None:
        super().__init__(
            f"this needs feature level {needs}; the cluster uses level {has} until all its nodes"
            " are upgraded"
        )
        self.needs = needs
        self.has = has


class OutcomeUnknown(BackendError):
    """It is unknown whether the operation had an effect. The operation may even take effect
    later.
    """

    outcome = UNKNOWN
