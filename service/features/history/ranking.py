"""Finds the tokens that use the most history without scanning all writers.

A token has up to two rows in ``writers`` (see :mod:`service.features.history.accounting`). From
feature level 7, triggers keep their combined size in the indexed column ``token_bytes`` of both
rows, and delete a row once it's empty.
"""

from collections.abc import Iterable
from sqlite3 import Connection
from typing import NamedTuple

from msgspec import json

from service.features.history import accounting
from service.store.tables import Trigger

_UPDATE_TOTAL = """UPDATE writers SET token_bytes = record_bytes + value_bytes + coalesce(
    (SELECT record_bytes + value_bytes FROM writers AS other WHERE other.id = ~writers.id), 0)"""
_ON_CHANGE = f"""ON writers BEGIN
    {_UPDATE_TOTAL} WHERE id = NEW.id;
    {_UPDATE_TOTAL} WHERE id = ~NEW.id;
    END"""
TRIGGERS = {
    "writer_added": Trigger(f"AFTER INSERT {_ON_CHANGE}", added_in=7),
    "writer_resized": Trigger(
        f"AFTER UPDATE OF record_bytes, value_bytes {_ON_CHANGE}", added_in=7
    ),
    "writer_emptied": Trigger(
        "AFTER UPDATE OF record_bytes ON writers WHEN NEW.record_bytes = 0 AND NEW.value_bytes = 0"
        " BEGIN DELETE FROM writers WHERE id = NEW.id; END",
        added_in=7,
    ),
    # An attachment can be charged nothing.
    "empty_writer_added": Trigger(
        "AFTER INSERT ON writers WHEN NEW.record_bytes = 0 AND NEW.value_bytes = 0"
        " BEGIN DELETE FROM writers WHERE id = NEW.id; END",
        added_in=8,
    ),
}

# Aggregate into one row, because the driver releases the GIL for every row it fetches.
_LARGEST = """
    SELECT json_group_array(json_array(writers.id, record_bytes, value_bytes))
    FROM (SELECT id FROM writers ORDER BY token_bytes DESC, id DESC LIMIT ?) AS largest
    CROSS JOIN writers ON writers.id = largest.id OR writers.id = ~largest.id
"""


class Usage(NamedTuple):
    """The bytes of metadata and old values charged to a writer."""

    writer: int
    record_bytes: int
    value_bytes: int


class TokenUsage(NamedTuple):
    """A token's total bytes, and its one or two shares with the larger one first."""

    size: int
    writers: list[Usage]


_USAGES = json.Decoder(set[Usage])


def largest(connection: Connection, count: int) -> list[TokenUsage]:
    """Return up to ``count`` tokens, largest first. This requires feature level 7."""
    # Each token can have two rows.
    (encoded,) = connection.execute(_LARGEST, (2 * count,)).fetchone()
    return by_token(_USAGES.decode(encoded))[:count]


def by_token(usages: Iterable[Usage]) -> list[TokenUsage]:
    """Group shares by token, largest first. Ties are broken the same way on every node."""
    groups: dict[int, list[Usage]] = {}
    for usage in sorted(usages, key=lambda usage: (-_size(usage), usage.writer)):
        groups.setdefault(accounting.token_id(usage.writer), []).append(usage)
    tokens = [TokenUsage(size=sum(map(_size, group)), writers=group) for group in groups.values()]
    return sorted(tokens, key=lambda token: -token.size)


def fair_size(connection: Connection, excess: int, count: int) -> int:
    """Return the size to which the largest tokens must all shrink to free ``excess`` bytes.

    For example, freeing 50 bytes from tokens with 100, 90, and 20 leaves the first two with 70.

    :param count: the most tokens to shrink. If they can't free enough without becoming smaller
        than the next token, the result is that token's size.
    """
    sizes = [token.size for token in largest(connection, count + 1)] + [0]
    remaining_bytes = -excess
    next_size = 0
    for token_count in range(1, min(count + 1, len(sizes))):
        remaining_bytes += sizes[token_count - 1]
        next_size = sizes[token_count]
        if remaining_bytes // token_count >= next_size:
            return remaining_bytes // token_count
    return next_size


def migrate(connection: Connection) -> None:
    """Delete the empty shares that level 6 left behind, and rank the others."""
    connection.execute("DELETE FROM writers WHERE record_bytes = 0 AND value_bytes = 0")
    connection.execute("DELETE FROM trim_cursors WHERE writer NOT IN (SELECT id FROM writers)")
    connection.execute(_UPDATE_TOTAL)


def _size(usage: Usage) -> int:
    return usage.record_bytes + usage.value_bytes
