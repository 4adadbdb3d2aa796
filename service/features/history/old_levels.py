"""Chooses what a trim removes at the feature levels 4 and 5. This behaviour must never change.

Level 4 has no shares. At level 5, each revision has its own writer, in the table ``charges``. Only
a trim counts the shares there, and the cursors are ids of revisions, in the table ``writers``.
"""

import math
from sqlite3 import Connection
from typing import NamedTuple

from service.features.history import removal, shares
from service.features.history.removal import FIRST_OF_OTHER_KIND, SPARED, WINDOW
from service.features.history.rows import CHANGE_BYTES, RECORD_BYTES, REVISION_BYTES, Ledger
from service.features.history.share_trimming import Share

_ROW_BYTES_MIN = 40
_PART_OF_CHANGE = f"(SELECT ({CHANGE_BYTES}) / keys FROM changes WHERE at = revisions.at)"
_IS_SURPLUS = f"number <= (SELECT number FROM heads WHERE heads.key = revisions.key) - {SPARED}"
_UNKNOWN_WRITER = -1
_NEW = "at > :after AND at <= :last"
# No token asks for the end of a TTL or a session, so the writer of the old value pays for it.
_CHARGE = f"""
    INSERT INTO charges SELECT id, coalesce(
        actor,
        (SELECT coalesce(actor, 0) FROM changes WHERE at = previous),
        iif(deleted, {_UNKNOWN_WRITER}, 0)
    ) AS writer
    FROM revisions CROSS JOIN changes USING (at)
    WHERE EXISTS (SELECT 1 FROM actors) AND {_NEW} AND writer
"""


class Selection(NamedTuple):
    """The revisions that trimming may consider: those in ``source`` with ids up to ``last``.

    :ivar source: SQL for a table with a WHERE clause.
    :ivar change_bytes: SQL for the bytes that each revision is charged for its change's metadata.
    """

    source: str = "revisions WHERE 1"
    last: float = math.inf
    change_bytes: str = "40"  # about the size of a change without a reason


_ALL_ROWS = Selection()


def surplus_of(*conditions: str) -> list[str]:
    """Extend each SQL condition so that it excludes every key's newest :data:`SPARED` revisions."""
    return [f"{condition} AND {_IS_SURPLUS}" for condition in conditions]


def earlier(window: str, condition: str) -> str:
    """Return an SQL condition that matches the predecessors of some revisions of keys.

    :param window: an SQL condition that selects the revisions to start from.
    :param condition: SQL that tests a predecessor under the alias ``older``. The search through a
        key's revisions stops at the first one that fails this test.
    """
    step = f"""SELECT older.id, older.key, older.previous FROM {{}} AS newer CROSS JOIN revisions
        AS older ON older.at = newer.previous AND older.key = newer.key WHERE {condition}"""
    first = step.format(f"(SELECT key, previous FROM revisions WHERE {window})")
    found = f"found (id, key, previous) AS ({first} UNION ALL {step.format('found')})"
    return f"id IN (WITH RECURSIVE {found} SELECT id FROM found)"


def next_rows(
    connection: Connection, after: int, size_max: int, limit: int, among: Selection = _ALL_ROWS
) -> tuple[int, int]:
    """Find the next batch of revisions to trim, after the id ``after``.

    The batch has at most ``limit`` rows. Only a single row may exceed ``size_max`` bytes.

    :returns: the number of revisions in the batch, and the id of the last one.
    """
    while True:
        count, last, size = connection.execute(
            "SELECT count(*), max(id), total(size) FROM"
            f" (SELECT id, {REVISION_BYTES} + {among.change_bytes} AS size FROM {among.source}"
            " AND id > ? AND id <= ? ORDER BY id LIMIT ?)",
            (after, among.last, limit),
        ).fetchone()
        if size <= size_max or count <= 1:
            return count, last or 0
        limit = max(1, int(count * size_max / size))


def trim_any_writer(connection: Connection, ledger: Ledger, excess: int, limit: int) -> int:
    """Trim about ``excess`` bytes at level 4. Return the number of examined revisions."""
    count, last = next_rows(connection, ledger.swept, excess, limit)
    if count:
        connection.execute("UPDATE history SET swept = ?", (last,))
        spared = earlier(WINDOW, "older.id <= :after")
        removal.choose(connection, surplus_of(spared, WINDOW), ledger.swept, last)
        removal.remove_chosen(connection)
        return count
    other = connection.execute(FIRST_OF_OTHER_KIND).fetchone()
    (oldest,) = connection.execute("SELECT min(at) FROM revisions").fetchone()
    if other is not None and (oldest is None or other[0] < oldest):
        removal.remove_change(connection, *other)
        return 0
    count, last = next_rows(connection, 0, excess, limit)
    removal.choose(connection, [WINDOW], 0, last)
    removal.remove_chosen(connection)
    return count


def charge(connection: Connection, limit: int) -> int:
    """Add about ``limit`` new rows of the history to the shares, at level 5.

    :returns: the id of the newest revision that is now in a share.
    """
    connection.execute("INSERT OR IGNORE INTO writers (id) VALUES (0)")
    after, *ends = connection.execute(
        """SELECT counted, (SELECT max(counted, coalesce(max(at), 0)) FROM changes),
            (SELECT at FROM changes WHERE at > counted ORDER BY at LIMIT 1 OFFSET :limit),
            (SELECT at FROM revisions WHERE at > counted ORDER BY at LIMIT 1 OFFSET :limit)
        FROM writers WHERE id = 0""",
        {"limit": limit},
    ).fetchone()
    new = {"after": after, "last": min(end for end in ends if end is not None)}
    connection.execute("UPDATE writers SET counted = :last WHERE id = 0", new)
    connection.execute(_CHARGE, new)
    payers = shares.payers(connection)
    sizes = f"""
        SELECT {payers.of_revision} AS writer, {RECORD_BYTES} AS record, length(old) AS value
        FROM revisions WHERE {_NEW}
        UNION ALL SELECT {payers.of_change}, {CHANGE_BYTES}, 0 FROM changes WHERE {_NEW}
        {shares.UNMERGED}
    """
    shares.add(connection, sizes, new, is_in_size=True)
    last = "SELECT max(at) FROM revisions WHERE at <= :last"
    query = f"SELECT coalesce(max(id), 0) FROM revisions WHERE at = ({last})"
    return int(connection.execute(query, new).fetchone()[0])


class ChargedShare(Share):
    """A writer's share at level 5.

    :param end: the id of the newest revision that may be trimmed.
    :param is_alone: whether there is no other writer, which allows faster queries.
    """

    def __init__(
        self, connection: Connection, writer: int, end: int, limit: int, *, is_alone: bool
    ) -> None:
        super().__init__(connection, writer, limit)
        self._end = end
        self._is_alone = is_alone
        # Three forms of SQL for the writer's revisions: a test of one, all, and those of a step.
        self._is_own = f"coalesce((SELECT writer FROM charges WHERE id = older.id), 0) = {writer:d}"
        self._own = f"charges CROSS JOIN revisions USING (id) WHERE writer = {writer:d}"
        self._window = f"id IN (SELECT id FROM charges WHERE writer = {writer:d} AND {WINDOW})"
        if is_alone:
            self._is_own = "1"
            self._own = "revisions WHERE 1"
            self._window = WINDOW
        elif not writer:  # the writer 0 has no charges
            free = "id NOT IN (SELECT id FROM charges)"
            self._own = f"revisions WHERE {free}"
            self._window = f"{WINDOW} AND {free}"

    def _choose(self, cursor: str, excess: int) -> int:
        count, after, last = self._advance(cursor, excess)
        window = self._window
        is_kept = "(older.old IS NOT NULL OR older.old_flags IS NULL)"
        values = earlier(window, f"older.id <= :after AND {self._is_own} AND {is_kept}")
        records = earlier(window, f"(older.id <= :after OR NOT {self._is_own})")
        conditions = {
            "surplus_values": surplus_of(values, window),
            "oldest_values": [window],
            "surplus_records": surplus_of(records, window),
            "oldest_records": [window] if self._is_alone else [records, window],
        }
        removal.choose(self._connection, conditions[cursor] if count else [], after, last)
        return count

    def _next_index(self, cursor: str) -> float:
        """Return the index of this token's next revision to trim; infinity if there is none.

        :param cursor: the column of the table ``writers`` that says how far trimming has come.
        """
        after = f"SELECT {cursor} FROM writers WHERE id = ?"
        query = f"SELECT at FROM {self._own} AND id > ({after}) ORDER BY id LIMIT 1"
        found = self._connection.execute(query, (self._writer,)).fetchone()
        return int(found[0]) if found else math.inf

    def _advance(self, cursor: str, excess: int) -> tuple[int, int, int]:
        """Select this token's next revisions to trim, about ``excess`` bytes, and move past them.

        :param cursor: the column of the table ``writers`` that holds the last processed revision
            id.
        :returns: the number of selected revisions, and the cursor's old and new value.
        """
        connection = self._connection
        where = f"WHERE id = {self._writer:d}"
        after, end = connection.execute(
            f"SELECT {cursor}, min(?, (SELECT coalesce(max(id), 0) FROM revisions))"
            f" FROM writers {where}",
            (self._end,),
        ).fetchone()
        among = Selection(self._own, end)
        if cursor == "oldest_records":  # only here is the exact size worth its time
            among = among._replace(change_bytes=_PART_OF_CHANGE)
        limit = min(self._limit, excess // _ROW_BYTES_MIN + 1)  # more rows can't fit
        count, last = next_rows(connection, after, excess, limit, among)
        connection.execute(f"UPDATE writers SET {cursor} = ? {where}", (last or end,))
        return count, after, last
