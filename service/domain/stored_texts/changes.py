"""The sentences that the history stores about changes, and the function that decodes them.

The descriptions of the builtin ACL records are here too, because each node creates these records.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

from service.domain.catalog.servers import ServerRecord
from service.domain.rollouts import Trial

SUMMARY_CHARACTERS_MAX = 1_000
_NAME_BYTES_MAX = 200
_SEPARATOR = "; "

EMERGENCY = "emergency: skipped the trial"
REPAIR = "(repair)"
PROTECTION_REMOVED = "removed the protection"
SCHEMA_REMOVED = "removed the schema"

TTL_ENDED = "the TTL has ended"
SESSION_EXPIRED = "the session has expired"
TOKEN_EXPIRED = "the token has expired"  # noqa: S105 - not a secret

MANAGEMENT_DESCRIPTION = "Builtin Policy that grants unlimited access"
ANONYMOUS_DESCRIPTION = "Anonymous Token"

_ROLLOUT = re.compile(rf"(?:{EMERGENCY}{_SEPARATOR})?rollout ([0-9]{{1,19}}) ")
_REPAIR = re.compile(
    rf"(?:rollout [0-9]+ was withdrawn{_SEPARATOR})*rollout [0-9]+ {re.escape(REPAIR)} "
)
_REVERT = re.compile(r"reverted change ([0-9]{1,19})\Z")


class ChangeFacts(NamedTuple):
    """What a change has done, apart from writing its keys.

    :ivar is_emergency: whether it has skipped the trial of a protected prefix.
    :ivar rollout: the id of the first rollout that it has started, promoted, written or ended.
    :ivar is_undo: whether it is a revert or a rollback.
    :ivar reverts: the index of the change that it has reverted.
    :ivar is_repair: whether it has started or written a rollout that was declared as a repair.
    """

    is_emergency: bool = False
    rollout: int | None = None
    is_undo: bool = False
    reverts: int | None = None
    is_repair: bool = False


def facts_of(kind: str, summary: str) -> ChangeFacts:
    """Decode the stored summary of a change. No other code may look into a summary.

    A client's text can't forge a fact. The summary of a change of keys contains no such text. That
    of a rollout can end with such text, so only its beginning counts. Other kinds have no facts.

    :param kind: the kind of the change in the history, such as ``keys``.
    """
    if kind not in ("keys", "rollout"):
        return ChangeFacts()
    rollout = _ROLLOUT.match(summary)
    facts = ChangeFacts(summary.startswith(EMERGENCY), int(rollout[1]) if rollout else None)
    facts = facts._replace(is_repair=bool(_REPAIR.match(summary)))
    if kind == "rollout":
        return facts
    # A summary of the greatest length may be cut off within a number.
    revert = _REVERT.search(summary) if len(summary) < SUMMARY_CHARACTERS_MAX else None
    is_undo = "reverted" in summary or "rolled back" in summary
    return facts._replace(is_undo=is_undo, reverts=int(revert[1]) if revert else None)


def summary_of(sentences: Iterable[str]) -> str:
    """Join the sentences about one change, and cut them off at :data:`SUMMARY_CHARACTERS_MAX`."""
    return _SEPARATOR.join(sentences)[:SUMMARY_CHARACTERS_MAX]


def shown(name: bytes) -> str:
    """Quote the first 200 bytes of a key. Only invalid UTF-8 is escaped, so the result does not
    depend on a node's version of Unicode.
    """
    return f'"{name[:_NAME_BYTES_MAX].decode("utf-8", "backslashreplace")}"'


def reverted(index: int) -> str:
    """Describe the revert of the change at ``index``."""
    return f"reverted change {index}"


def rolled_back(index: int) -> str:
    """Describe a rollback to ``index``."""
    return f"rolled back to index {index}"


def purged(name: bytes, revision: int | None, *, tree: bool) -> str:
    """Describe the purge of one revision, or else of all old values of a key or a prefix."""
    if revision is not None:
        return f"purged revision {revision} of {shown(name)}"
    return f"purged the old values {'below' if tree else 'of'} {shown(name)}"


def retention_set(days: int | None, bytes_max: int | None) -> list[str]:
    """Describe each new limit of the history. A limit that is None has not changed."""
    limits = (("days", days), ("bytes", bytes_max))
    return [f"set the retention to {limit} {unit}" for unit, limit in limits if limit is not None]


def value_rule_set(prefix: bytes, *, keep: bool | None) -> str:
    """Describe a new rule for the old values of a prefix; with None, the removal of its rule."""
    verb = {True: "turned on", False: "turned off", None: "removed the rule for"}[keep]
    return f"{verb} old values below {shown(prefix)}"


def protected(trial: Trial) -> str:
    """Describe a new protection."""
    return f"protected the prefix: {options_of(trial)}"


def options_of(trial: Trial) -> str:
    """Write a trial as options of the command line."""
    times = f"--bake {trial.bake_ms / 1000:g}s --confirm {trial.confirm_ms / 1000:g}s"
    return " --gate ".join([f"--steps {','.join(trial.steps)} {times}", *trial.gates])


def schema_bound(*, is_new: bool, enforce: bool) -> str:
    """Describe a prefix's first schema, or the replacement of its schema."""
    verb = "bound a" if is_new else "replaced the"
    return f"{verb} schema in the mode {'enforce' if enforce else 'warn'}"


def member_stored(member: ServerRecord, *, is_new: bool) -> str:
    """Describe a new or changed member."""
    role = "voter" if member.voter else "learner"
    return f"{'added' if is_new else 'changed'} {member.name}: a {role} at {member.address}"


def member_removed(name: str) -> str:
    """Describe the removal of a member."""
    return f"removed {name}"


def restored(saved_index: int) -> str:
    """Describe a restore. ``saved_index`` is the archive's last index, or 0 if it is unknown."""
    saved = f" that was saved at index {saved_index}" if saved_index else ""
    return f"restored an archive{saved}"


def acl_switched(*, enabled: bool, denies: bool) -> str:
    """Describe that access control was turned on or off."""
    if not enabled:
        return "turned access control off"
    return f"turned access control on, with the default policy {'deny' if denies else 'allow'}"


def acl_stored(named: str, *, is_new: bool) -> str:
    """Describe a new or changed ACL record, as :func:`token`, :func:`policy` or :func:`role` has
    named it.
    """
    return f"{'created' if is_new else 'changed'} the {named}"


def acl_deleted(named: str) -> str:
    """Describe the deletion of an ACL record. ``named`` is as for :func:`acl_stored`."""
    return f"deleted the {named}"


def token(accessor: str, description: str) -> str:
    """Name a token."""
    return f"token {accessor} ({description})" if description else f"token {accessor}"


def policy(name: str) -> str:
    """Name a policy."""
    return f"policy {name}"


def role(name: str) -> str:
    """Name a role."""
    return f"role {name}"


def auth_record(method: str, rule: str) -> str:
    """Name a binding rule, or without the id of a rule, its auth method."""
    return f"binding rule {rule} of {method}" if rule else f"auth method {method}"
