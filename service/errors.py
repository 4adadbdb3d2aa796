"""Server exceptions.

::

    KvorumError                   base class, shared with the client
    ├── SettingsInvalid           one or more settings are invalid
    ├── CommandInvalid            a command can't be decoded
    ├── CommandUnknown            a command requires a newer version
    ├── UpgradeNeeded             the next log entry requires a newer version
    ├── StateUnreadable           the state file can't be opened
    │   ├── DataTooOld            the data predates the baseline feature level
    │   ├── StateFileDetached         the open state file was deleted or replaced
    │   └── StateFileCorrupt          the state file is corrupt
    │       └── StateWalCorrupt           a write that awaits a checkpoint is corrupt
    ├── ForeignDirectory          the data directory belongs to another node
    ├── FormationFailed           members are incompatible, or a node name is in use
    └── BackendError              the agent couldn't complete a request
        ├── NoLeader
        ├── NodeBehind            there is a leader, but this node hasn't applied its writes
        ├── RequestRejected
        │   └── RequestFailed
        ├── LevelTooLow           the request requires a higher feature level
        └── OutcomeUnknown

An exception's ``outcome`` attribute indicates whether the operation is guaranteed to have had no
effect. HTTP status codes and exit codes depend on it.
"""

from kvorum.errors import UNKNOWN, KvorumError


class SettingsInvalid(KvorumError):
    """One or more settings are invalid.

    :param problems: one message per problem, giving the setting, its value, and the allowed values.
    """

    exit_code = 2
    heading = "invalid settings:"

    def __init__(self, problems: tuple[str, ...]) -> None:
        super().__init__("\n".join(problems))
        self.problems = problems


class CommandInvalid(KvorumError):
    """The bytes aren't a valid command in any version.

    A leader never appends such an entry. If one appears in the log anyway, nodes treat it as a
    failed command.
    """


class CommandUnknown(KvorumError):
    """The command requires a newer version of kvorum, and must never be skipped.

    :param needs: the feature level that the command requires.
    :param has: the highest level that this version supports.
    """

    def __init__(self, needs: int, has: int) -> None:
        super().__init__(
            f"a command of feature level {needs}, but this version only supports level {has};"
            " upgrade the node"
        )


class UpgradeNeeded(KvorumError):
    """The next log entry requires a newer version, so the node stops applying until upgraded.

    :param index: the entry's log index.
    :param reason: why the entry can't be applied.
    :param results: results of the preceding entries in the batch.
    """

    def __init__(self, index: int, reason: CommandUnknown, results: list[bytes]) -> None:
        super().__init__(str(reason))
        self.index = index
        self.results = results


class StateUnreadable(KvorumError):
    """The state file can't be opened or wasn't written by kvorum."""

    exit_code = 3


class StateFileCorrupt(StateUnreadable):
    """The state file is corrupt, missing, or unverifiable, and none of it can be trusted."""


class StateWalCorrupt(StateFileCorrupt):
    """A write that awaits a checkpoint is corrupt. Recovering the write-ahead log discards it."""


class StateFileDetached(StateUnreadable):
    """The open state was deleted or replaced, so only existing connections can still read it."""


class DataTooOld(StateUnreadable):
    """A state file, Raft snapshot, or log entry predates the baseline feature level."""


class ForeignDirectory(KvorumError):
    """The data directory belongs to another node, another cluster or a newer version."""

    exit_code = 3


class FormationFailed(KvorumError):
    """Bootstrap failed due to mismatched settings, a duplicate name, or an outdated member."""

    exit_code = 4


class BackendError(KvorumError):
    """The agent couldn't complete a request."""


class NoLeader(BackendError):
    """No leader was found before the timeout, so the command wasn't submitted.

    :param reason: details, such as which members are unreachable. These are left out of the message
        because Consul clients match on it.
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
    """A committed command failed on every node and changed nothing. Retrying won't help."""


class LevelTooLow(BackendError):
    """The request was rejected because a member may be too old to support it.

    :param needs: the feature level that the command requires.
    :param has: the cluster's feature level.
    """

    def __init__(self, needs: int, has: int) -> None:
        super().__init__(
            f"this needs feature level {needs}; the cluster uses level {has} until all its nodes"
            " are upgraded"
        )


class OutcomeUnknown(BackendError):
    """The operation may or may not have taken effect, and could still do so later."""

    outcome = UNKNOWN
