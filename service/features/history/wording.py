"""Describes changes for display. This text is never stored or parsed, so it's safe to reword."""

from service.domain.change_facts import Action, ChangeFacts
from service.domain.rollouts import CauseKind
from service.domain.stored_texts.changes import restored

_ACTIONS = {
    Action.REVERT: "reverted change {target}",
    Action.ROLLBACK: "rolled back to index {target}",
    Action.DRILL_STARTED: "{rollout} started as a drill on one instance",
    Action.ROLLOUT_STARTED: "{rollout} started with steps",
    Action.ROLLOUT_PROMOTED: "{rollout} was promoted",
    Action.ROLLOUT_WRITTEN: "{rollout} wrote its keys",
    Action.ROLLOUT_DONE: "{rollout} is done",
    Action.ROLLOUT_UNCONFIRMED: "{rollout} is unconfirmed",
    Action.ROLLOUT_ABORTED: "{rollout} was aborted",
    Action.ROLLOUT_REVERTED: "{rollout} was aborted and reverted change {target}",
}
_CAUSES: dict[str, str] = {
    CauseKind.NO_TRIAL: "it had no canary phase",
    CauseKind.CONFIRMED: "its instances are healthy",
    CauseKind.PROMOTED: "it was promoted manually",
    CauseKind.INSTANCE_FAILED: "an instance failed",
    CauseKind.GATE_FAILED: "a gate failed",
    CauseKind.ERROR_RATE: "the error rate increased",
    CauseKind.OVERDUE: "it timed out",
    CauseKind.REQUESTED: "a user requested it",
    CauseKind.KEY_CHANGED: "another write changed one of its keys",
    CauseKind.SUPERSEDED: "another change superseded it",
    CauseKind.RESTORED: "a snapshot was restored",
    CauseKind.VALUES_NOT_KEPT: "the history doesn't retain the old values",
    CauseKind.PERMISSION_LOST: "its token expired or lost permission",
    CauseKind.SCHEMA_REFUSED: "the values failed schema validation",
    CauseKind.SCHEMA_TOO_COSTLY: "schema validation exceeded its limits",
    CauseKind.TOO_MANY_PROCESSES: "too many processes were reporting",
    CauseKind.RECOVERED: "the drill's canary recovered",
    CauseKind.UNNOTICED: "no check detected the drill",
    CauseKind.CONTROL_FAILED: "a check failed without the drill's change",
    CauseKind.FAILED_AFTER_RESTART: "the drill's canary failed after a restart",
}
_REWORDED_PREFIXES = {
    "bound a schema in the mode enforce": "added a schema in enforce mode",
    "bound a schema in the mode warn": "added a schema in warn mode",
    "replaced the schema in the mode enforce": "replaced the schema, in enforce mode",
    "replaced the schema in the mode warn": "replaced the schema, in warn mode",
    "removed the protection": "removed the protection rule",
    "restored an archive": "restored a snapshot",
    "purged the old values below": "purged the old values under",
    "turned on old values below": "enabled retention of old values under",
    "turned off old values below": "disabled retention of old values under",
    "removed the rule for old values below": "removed the retention rule for",
    "turned access control on": "enabled ACLs",
    "turned access control off": "disabled ACLs",
}
"""Display wording for the frozen messages in :mod:`service.domain.stored_texts.changes`."""


def summary(facts: ChangeFacts, detail: str, index: int = 0) -> str:
    """Describe a change in one line. Return an empty string for an ordinary write.

    :param detail: the text stored with the change (see :class:`service.store.changes.Notice`).
    :param index: the change's index.
    """
    if detail == restored(index - 1):  # that's where the restore skipped to, not the snapshot's end
        detail = restored(0)
    parts = []
    if facts.is_emergency:
        parts.append("emergency" if facts.is_repair else "emergency: skipped the canary phase")
    parts += [f"rollout {rollout} was aborted" for rollout in facts.superseded]
    if facts.action:
        repair = " (repair)" if facts.is_repair else ""
        action = _ACTIONS[facts.action].format(
            rollout=f"rollout {facts.rollout}{repair}",
            target="(unknown)" if facts.target is None else facts.target,
        )
        parts.append(f"{action}: {_CAUSES.get(detail, detail)}" if detail else action)
    elif detail:
        parts.append(_reword(detail))
    return "; ".join(parts)


def _reword(stored: str) -> str:
    # Only the opening words are replaced, since the rest can quote keys and other user input.
    for prefix, replacement in _REWORDED_PREFIXES.items():
        if stored.startswith(prefix):
            return replacement + stored.removeprefix(prefix)
    return stored
