"""Describes changes for display. This text is never stored or parsed, so it's safe to reword."""

from service.domain.change_facts import Action, ChangeFacts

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


def summary(facts: ChangeFacts, detail: str) -> str:
    """Describe a change in one line. Return an empty string for an ordinary write.

    :param detail: the text stored with the change (see :class:`service.store.changes.Notice`).
    """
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
        parts.append(f"{action}: {detail}" if detail else action)
    elif detail:
        parts.append(detail)
    return "; ".join(parts)
