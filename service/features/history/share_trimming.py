"""Shrinks the history by removing what one *writer* (a token) has written.

The table ``writers`` has four cursors per writer, which move from its oldest revision to its
newest. A revision is *surplus* if its key has many newer ones. The cursor ``surplus_values``
removes the old values of surplus revisions. Once it is at the end, ``oldest_values`` removes the
old values of any revision. ``surplus_records`` and ``oldest_records`` remove whole revisions in the
same way.

A revision can become surplus after a cursor has passed it. So each step also checks the earlier
revisions of the keys that it passes.
"""

import math
from sqlite3 import Connection

from service.features.history import removal, shares
from service.features.history.removal import WINDOW, WITHOUT_REVISIONS
from service.features.history.rows import CHANGE_BYTES, KEYS

_ROW_BYTES_MIN = 40
_LISTED = "id IN (SELECT value FROM json_each(:ids))"
_PART_OF_CHANGE = f"(SELECT ({CHANGE_BYTES}) / keys FROM changes WHERE at = revisions.at)"


class Share:
    """Trims one batch of the history that one token, the ``writer``, has written.

    Each method removes at most about ``excess`` bytes. It returns the number of rows that it has
    examined; 0 if there was nothing to remove.

    :param end: the id of the newest revision that may be trimmed.
    :param limit: the most revisions to look at.
    :param is_alone: whether there is no other writer, which allows faster queries.
    """

    def __init__(
        self, connection: Connection, writer: int, end: int, limit: int, *, is_alone: bool
    ) -> None:
        self._connection = connection
        self._writer = writer
        self._end = end
        self._limit = limit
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

    def trim_values(self, excess: int) -> int:
        """Remove up to about ``excess`` bytes of old values, but keep the record of each change."""
        count, after, last = self._advance("surplus_values", excess)
        is_kept = "(older.old IS NOT NULL OR older.old_flags IS NULL)"
        spared = removal.earlier(
            self._window, f"older.id <= :after AND {self._is_own} AND {is_kept}"
        )
        conditions = removal.surplus_of(spared, self._window)
        if not count:
            change = "UPDATE attachments SET value_bytes = 0"
            if self._trim_attachment(change, "value_bytes", self._next_index("oldest_values")):
                return 1
            count, after, last = self._advance("oldest_values", excess)
            conditions = [self._window]
        for condition in conditions:
            # The search is most of the work, and drop_values would run it three times.
            query = f"SELECT json_group_array(id) FROM revisions WHERE {condition}"
            (ids,) = self._connection.execute(query, {"after": after, "last": last}).fetchone()
            removal.drop_values(self._connection, _LISTED, {"ids": ids})
        return count

    def trim_records(self, excess: int) -> int:
        """Delete a batch of this token's revisions, and all older revisions of the same keys."""
        count, after, last = self._advance("surplus_records", excess)
        earlier = removal.earlier(self._window, f"(older.id <= :after OR NOT {self._is_own})")
        conditions = removal.surplus_of(earlier, self._window)
        if not count:
            if self._trim_other_kind(self._next_index("oldest_records")):
                return 1
            count, after, last = self._advance("oldest_records", excess)
            conditions = [self._window] if self._is_alone else [earlier, self._window]
        removal.remove_revisions(self._connection, conditions, after, last, self._writer)
        return count

    def _trim_other_kind(self, before: float) -> bool:
        """Delete this token's oldest history record of a non-key change, such as a rollout.

        Only records before the index ``before`` count. Return whether one was removed.
        """
        found = self._connection.execute(
            "SELECT at, stamp_ms, kind, prefix FROM changes INDEXED BY changes_of_other_kinds"
            f" WHERE kind != '{KEYS}' AND at < ? AND coalesce(actor, 0) = ?"
            f" AND {WITHOUT_REVISIONS} ORDER BY at LIMIT 1",
            (before, self._writer),
        ).fetchone()
        if self._trim_attachment(
            "DELETE FROM attachments", "record_bytes", found[0] if found else before
        ):
            return True
        if found is None:
            return False
        index, stamp_ms, kind, prefix = found
        if kind == "restore":
            removal.remove_change(self._connection, index, stamp_ms)
        else:  # only the lists that have shown the change become incomplete
            removal.delete_changes(self._connection, "at = :at", at=index)
            shares.forget(self._connection, self._writer, [(prefix or b"", index)])
        return True

    def _trim_attachment(self, change: str, column: str, before: float) -> int:
        """Trim this token's oldest *attachment*: extra history data, such as an ended rollout.

        Only rows before the index ``before`` whose ``column`` is not 0 are considered.

        :param change: an UPDATE or DELETE statement without its WHERE clause.
        :returns: the number of affected rows.
        """
        oldest = f"SELECT min(at) FROM attachments WHERE writer = ? AND at < ? AND {column}"
        statement = f"{change} WHERE at = ({oldest})"
        return self._connection.execute(statement, (self._writer, before)).rowcount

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
        among = removal.Selection(self._own, end)
        if cursor == "oldest_records":  # only here is the exact size worth its time
            among = among._replace(change_bytes=_PART_OF_CHANGE)
        limit = min(self._limit, excess // _ROW_BYTES_MIN + 1)  # more rows can't fit
        count, last = removal.next_rows(connection, after, excess, limit, among)
        connection.execute(f"UPDATE writers SET {cursor} = ? {where}", (last or end,))
        return count, after, last
