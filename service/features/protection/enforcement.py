"""Checks rollouts, reverts, and rollbacks against protection rules.

The state machine enforces these checks when it applies a command. Web workers also run them for dry
runs.
"""

from contextlib import suppress
from sqlite3 import Connection

from service.domain.acl.authorizer import Range
from service.domain.history import Revert, Rollback
from service.domain.keys import prefix_slice
from service.domain.results import Protected
from service.domain.rollouts import RolloutPolicy, StartRollout
from service.features.history import changes, past, undo
from service.features.history.errors import HistoryError
from service.features.protection import rows
from service.features.protection.rows import Rule
from service.features.rollouts import plan
from service.features.rollouts.rows import Rollout, active, overlap

Change = StartRollout | Revert | Rollback


def applicable_rules(connection: Connection, command: Change, now_ms: int) -> list[Rule]:
    """Return the rules that cover any key the command would change."""
    keys: list[bytes] = []
    if isinstance(command, StartRollout):
        if rules := rows.overlapping(connection, command.prefix):
            keys = sorted(
                diff.key for diff in plan.differences(connection, command.prefix, command.keys)
            )
    elif rules := rows.overlapping(connection):
        with suppress(HistoryError):  # the command will fail for the same reason
            keys = [step.key for step in undo.plan(connection, command, now_ms)]
    # The range is empty, and therefore false, if none of the keys are under the rule's prefix.
    return [rule for rule in rules if range(*prefix_slice(keys, rule.prefix))]


def find_violation(
    connection: Connection, command: Change, rules: list[Rule], now_ms: int
) -> Protected | None:
    """Return the rejection for a command that violates one of ``rules``, or None if allowed."""
    if (violation := _find_deadline(connection, command, rules, now_ms)) or command.emergency:
        return violation
    for rule in reversed(rules):
        if not isinstance(command, StartRollout):
            if not (isinstance(command, Revert) and _may_revert(connection, rule, command.change)):
                return Protected("undo", rule.prefix)
        elif not command.prefix.startswith(rule.prefix):
            return Protected("write", rule.prefix)
        elif command.steps:
            if violation := _find_rollout_violation(connection, command, rule, rules):
                return violation
        elif not (command.is_unused and is_new(connection, rule)):
            return Protected("write", rule.prefix)
    return None


def _find_deadline(
    connection: Connection, command: Change, rules: list[Rule], now_ms: int
) -> Protected | None:
    """Reject an undo that would give a protected key a TTL."""
    if rules and not isinstance(command, StartRollout):
        keys = [step.key for step in undo.plan(connection, command, now_ms) if step.expires_ms]
        for rule in rules:
            if covered := range(*prefix_slice(keys, rule.prefix)):
                return Protected(
                    "expiring", rule.prefix, keys[covered[0]][len(rule.prefix) :][:200]
                )
    return None


def _find_rollout_violation(
    connection: Connection, command: StartRollout, rule: Rule, rules: list[Rule]
) -> Protected | None:
    """Return why ``rule``, which is one of ``rules``, rejects a canary rollout, if it does."""
    if not _satisfies(command, required := strictest(rules)):
        return Protected("trial", rule.prefix, policy=required)
    if command.ignore_error_rates and not command.by_operator:
        return Protected("error-rates", rules[0].prefix)
    # Allow one rollout at a time per protected prefix. Concurrent rollouts on sibling prefixes
    # could together exceed the step size, or override each other's values.
    under_prefix = (
        rollout for rollout in active(connection) if rollout.prefix.startswith(rule.prefix)
    )
    if any(not overlap(rollout.prefix, command.prefix) for rollout in under_prefix):
        return Protected("active", rule.prefix)
    return None


def superseded_rollouts(
    connection: Connection, command: Change, rules: list[Rule]
) -> list[Rollout]:
    """Return the canary-phase rollouts that a revert must abort.

    The reverted keys may have been overriding their values, in which case the canaries never tested
    them.
    """
    rollouts = active(connection) if isinstance(command, Revert) and not command.emergency else []
    prefixes = tuple(rule.prefix for rule in rules)
    return [
        rollout
        for rollout in rollouts
        if not rollout.written and rollout.prefix.startswith(prefixes)
    ]


def strictest(rules: list[Rule]) -> RolloutPolicy:
    """Merge nested rules, ordered outermost first, into the strictest policy.

    The innermost rule's steps are used because they always start with the outer rules' steps.
    """
    return RolloutPolicy(
        steps=rules[-1].policy.steps,
        bake_ms=max(rule.policy.bake_ms for rule in rules),
        confirm_ms=max(rule.policy.confirm_ms for rule in rules),
        gates=sorted({gate for rule in rules for gate in rule.policy.gates}),
    )


def is_new(connection: Connection, rule: Rule) -> bool:
    """Return whether a protected prefix has been empty ever since its rule was set."""
    query = "SELECT 1 FROM kv WHERE key >= ? AND key < ? LIMIT 1"
    has_keys = connection.execute(query, Range.for_prefix(rule.prefix)).fetchall()
    return not has_keys and _is_unchanged(connection, rule, rule.at)


def _satisfies(command: StartRollout, required: RolloutPolicy) -> bool:
    return (
        (command.drill or command.steps == required.steps)
        and command.bake_ms >= required.bake_ms
        and (command.confirm_ms or command.bake_ms) >= required.confirm_ms
        and set(command.gates) >= set(required.gates)
    )


def _has_older_keys(connection: Connection, rule: Rule, latest: int) -> bool:
    """Return whether the prefix had any keys before the change at index ``latest``."""
    keys = Range.for_prefix(rule.prefix)
    query = "SELECT 1 FROM kv WHERE key >= ? AND key < ? AND modify_index != ? LIMIT 1"
    untouched = connection.execute(query, (*keys, latest)).fetchall()
    return bool(untouched) or any(
        diff.old for diff in changes.differences(connection, latest, [keys])
    )


def _may_revert(connection: Connection, rule: Rule, index: int) -> bool:
    """Return whether a change can be reverted without a rollout.

    It must be the latest change under the prefix, must not itself be a revert or rollback, and must
    not have created all of the prefix's keys.
    """
    change = changes.find(connection, index)
    is_undo = change is None or change.facts.is_undo
    is_latest = _is_unchanged(connection, rule, index)
    return is_latest and not is_undo and _has_older_keys(connection, rule, index)


def _is_unchanged(connection: Connection, rule: Rule, since: int) -> bool:
    keys = [Range.for_prefix(rule.prefix)]
    has_history = past.is_readable(connection, keys, since)  # trimming can hide a deletion
    return has_history and not undo.changed_since(connection, keys, since)
