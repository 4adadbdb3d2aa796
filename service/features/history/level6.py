"""Reads, writes, and migrates the history in feature level 6's format.

Level 6 encodes a change's facts in its summary, and appends a login's auth method to its accessor.
No other module may parse either. The sentences here must match level 6's byte for byte.
"""

import re
from collections import Counter
from sqlite3 import Connection

import msgspec
from msgspec.structs import replace

from service.domain.change_facts import NO_FACTS, Action, ChangeFacts
from service.domain.stored_texts.changes import SUMMARY_CHARACTERS_MAX, summary_of
from service.features.history import accounting
from service.features.history.rows import KEYS, ROLLOUT
from service.store.disk import engine

PAGE_ROWS = 1_024
"""The number of summaries that the migration holds in memory at a time."""

_EMERGENCY = "emergency: skipped the trial"
_SENTENCES = {
    Action.REVERT: "reverted change {target}",
    Action.ROLLBACK: "rolled back to index {target}",
    Action.DRILL_STARTED: "{rollout} began, as a drill on one instance",
    Action.ROLLOUT_STARTED: "{rollout} began, with the steps {steps}",
    Action.ROLLOUT_PROMOTED: "{rollout} was promoted",
    Action.ROLLOUT_WRITTEN: "{rollout} wrote its keys",
    Action.ROLLOUT_DONE: "{rollout} is done{reason}",
    Action.ROLLOUT_UNCONFIRMED: "{rollout} is unconfirmed{reason}",
    Action.ROLLOUT_ABORTED: "{rollout} was withdrawn{reason}",
    Action.ROLLOUT_REVERTED: "{rollout} was withdrawn, and reverted change {target}",
}
_WRITES_KEYS = {Action.REVERT, Action.ROLLBACK, Action.ROLLOUT_WRITTEN, Action.ROLLOUT_REVERTED}
_PLACEHOLDERS = {
    "rollout": r"rollout (?P<rollout>[0-9]{1,19})(?P<repair> \(repair\))?",
    "target": "(?P<target>[0-9]{1,19})",
    "steps": "(?P<detail>.*)",
    "reason": "(?:: (?P<detail>.*))?",
}
_PATTERNS = {
    action: re.compile(sentence.format_map(_PLACEHOLDERS), re.DOTALL)
    for action, sentence in _SENTENCES.items()
}
_SUPERSEDED = {
    KEYS: re.compile(r"rollout ([0-9]{1,19}) was withdrawn(?:; |\Z)"),
    # Require a semicolon. At the end of a rollout summary, "was withdrawn" describes the change's
    # own action rather than a superseded rollout.
    ROLLOUT: re.compile(r"rollout ([0-9]{1,19}) was withdrawn; "),
}


def is_active(connection: Connection) -> bool:
    """Return whether the state still uses level 6's format."""
    return engine.level(connection) < 7


def format_summary(facts: ChangeFacts, detail: str) -> str:
    """Return level 6's summary for a change with these facts and this free-form text."""
    sentences = [_EMERGENCY] if facts.is_emergency else []
    sentences += [f"rollout {rollout} was withdrawn" for rollout in facts.superseded]
    if facts.action:
        repair = " (repair)" if facts.is_repair else ""
        sentence = _SENTENCES[facts.action].format(
            rollout=f"rollout {facts.rollout}{repair}",
            target=facts.target,
            steps=detail,
            reason=f": {detail}" if detail else "",
        )
        sentences.append(sentence)
    elif detail:
        sentences.append(detail)
    return summary_of(sentences)


def parse_summary(kind: str, summary: str) -> tuple[ChangeFacts, str]:
    """Split a summary written at levels 4 to 6 into its facts and the remaining text.

    User input can't forge a fact. It only appears in kinds that have no facts, and at the end of
    a ``rollout`` summary, which is matched from the start.

    :param kind: the kind of change, such as ``keys``.
    """
    if not summary or kind not in (KEYS, ROLLOUT):
        return NO_FACTS, summary
    rest = summary.removeprefix(_EMERGENCY).removeprefix("; ")
    superseded = []
    while match := _SUPERSEDED[kind].match(rest):
        superseded.append(int(match[1]))
        rest = rest[match.end() :]
    facts, detail = _parse_action(kind, rest)
    if len(summary) >= SUMMARY_CHARACTERS_MAX:
        facts = replace(facts, target=None)  # the number may have lost its last digits
    is_emergency = summary.startswith(_EMERGENCY)
    return replace(facts, superseded=tuple(superseded), is_emergency=is_emergency), detail


def _parse_action(kind: str, sentence: str) -> tuple[ChangeFacts, str]:
    for action, pattern in _PATTERNS.items():
        if (action in _WRITES_KEYS) == (kind == KEYS) and (match := pattern.fullmatch(sentence)):
            return _matched_facts(action, match), match.groupdict().get("detail") or ""
    # No pattern matched, so the sentence was truncated. Fall back to level 6's substring checks,
    # since all replicas must agree on whether a change is an undo to enforce protection rules.
    if kind == KEYS and "reverted" in sentence:
        return ChangeFacts(action=Action.REVERT), ""
    if kind == KEYS and "rolled back" in sentence:
        return ChangeFacts(action=Action.ROLLBACK), ""
    if match := re.match(_PLACEHOLDERS["rollout"] + " ", sentence):
        return _matched_facts(None, match), sentence
    return NO_FACTS, sentence


def _matched_facts(action: Action | None, match: re.Match[str]) -> ChangeFacts:
    groups = match.groupdict()
    return ChangeFacts(
        action=action,
        rollout=int(groups["rollout"]) if "rollout" in groups else None,
        target=int(groups["target"]) if "target" in groups else None,
        is_repair=bool(groups.get("repair")),
    )


def format_accessor(accessor: str, auth_method: str) -> str:
    """Return the accessor as level 6 stores it. Accessors are UUIDs, so this is unambiguous."""
    return f"{accessor}@{auth_method}" if auth_method else accessor


def parse_accessor(stored: str) -> tuple[str, str]:
    """Return the accessor and the auth method, which is empty unless the token is a login."""
    accessor, _, auth_method = stored.partition("@")
    return (accessor, auth_method) if auth_method else (stored, "")


ACCESSOR_MATCHES = "accessor = ?1 OR instr(accessor, ?1 || '@') = 1"
"""An SQL condition that finds a token in ``actors``, with or without an auth method."""


def migrate_actors(connection: Connection) -> None:
    """Move auth methods into their own column. The IDs, which changes refer to, stay the same."""
    connection.execute(
        """UPDATE actors SET accessor = substr(accessor, 1, instr(accessor, '@') - 1),
            auth_method = substr(accessor, instr(accessor, '@') + 1)
        WHERE instr(accessor, '@')"""
    )


def migrate_changes(connection: Connection) -> None:
    """Move facts out of the summaries, and deduct the removed text from the history's size.

    Ordinary writes have no summary, so their rows aren't rewritten.
    """
    query = f"""
        SELECT at, kind, summary, {accounting.writer_sql(connection).of_change} FROM changes
        WHERE at > ? AND summary != '' AND kind IN ('{KEYS}', '{ROLLOUT}') ORDER BY at LIMIT ?
    """
    freed_bytes: Counter[int | None] = Counter()
    last_index = -1
    while page := connection.execute(query, (last_index, PAGE_ROWS)).fetchall():
        updates = []
        for index, kind, summary, writer in page:
            facts, detail = parse_summary(kind, summary)
            updates.append((msgspec.msgpack.encode(facts), detail, index))
            freed_bytes[writer] += len(summary.encode()) - len(detail.encode())
            last_index = index
        connection.executemany("UPDATE changes SET facts = ?, summary = ? WHERE at = ?", updates)
    sizes = "SELECT :writer AS writer, :size AS record, 0 AS value"
    for writer, size in freed_bytes.items():
        accounting.add(connection, sizes, {"writer": writer, "size": size}, sign=-1)
