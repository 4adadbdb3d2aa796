"""Makes room in the history at the expense of one writer.

A writer has four cursors in the table ``writers``. Each passes the writer's revisions once, from
the oldest to the newest:

* ``surplus_values`` removes the old values of keys that have many newer revisions.
* ``oldest_values`` removes all old values. It moves only while ``surplus_values`` is at the end.
* ``surplus_records`` and ``oldest_records`` remove whole revisions in the same way.

A revision can become surplus after the cursor has passed it. So each step also looks at the earlier
revisions of the keys that it passes.
"""

import math
from sqlite3 import Connection

from service.features.history import removal, shares
from service.features.history.removal import WINDOW, WITHOUT_REVISIONS
from service.features.history.rows import CHANGE_BYTES, KEYS

_PART_OF_CHANGE = f"(SELECT ({CHANGE_BYTES}) / keys FROM changes WHERE at = revisions.at)"


class Share:
    """One step at the expense of a writer. Its methods remove about ``excess`` bytes at most, and
    return their work in rows; 0 if there was nothing to remove.

    :param end: the id of the last counted revision.
    :param limit: the most revisions to look at.
    :param is_alone: whether there is no other writer, which allows faster queries.
    """

    def __init__(
        self, connection: Connection, writer: int, end: int, limit: int, *, is_alone: bool
    ) -> None:
        self._connection, self._writer, self._end, self._limit = connection, writer, end, limit
        self._is_alone = is_alone
        # Three forms of SQL for the writer's revisions: a test of one, all, and those of a step.
        self._is_own = f"coalesce((SELECT writer FROM charges WHERE id = older.id), 0) = {writer:d}"
        self._own = f"charges CROSS JOIN revisions USING (id) WHERE writer = {writer:d}"
        self._window = f"id IN (SELECT id FROM charges WHERE writer = {writer:d} AND {WINDOW})"
        if is_alone:
            self._is_own, self._own, self._window = "1", "revisions WHERE 1", WINDOW
        elif not writer:  # the writer 0 has no charges
            free = "id NOT IN (SELECT id FROM charges)"
            self._own, self._window = f"revisions WHERE {free}", f"{WINDOW} AND {free}"

    def trim_values(self, excess: int) -> int:
        """Remove old values, and keep who has changed which key."""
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
            removal.drop_values(self._connection, condition, {"after": after, "last": last})
        return count

    def trim_records(self, excess: int) -> int:
        """Remove revisions of this writer, and all older ones of the same keys to leave no gap."""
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
        """Remove the writer's oldest record that is no key revision, such as an ended rollout.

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
        """Run a statement on the oldest attachment before an index whose ``column`` is not 0."""
        oldest = f"SELECT min(at) FROM attachments WHERE writer = ? AND at < ? AND {column}"
        statement = f"{change} WHERE at = ({oldest})"
        return self._connection.execute(statement, (self._writer, before)).rowcount

    def _next_index(self, cursor: str) -> float:
        """The index of the revision that a cursor passes next; infinite at the end."""
        after = f"SELECT {cursor} FROM writers WHERE id = ?"
        query = f"SELECT at FROM {self._own} AND id > ({after}) ORDER BY id LIMIT 1"
        found = self._connection.execute(query, (self._writer,)).fetchone()
        return int(found[0]) if found else math.inf

    def _advance(self, cursor: str, excess: int) -> tuple[int, int, int]:
        """Move the writer's trim position in the column ``cursor`` past about ``excess`` bytes.

        Return the number of revisions passed, the old position and the new position.
        """
        connection, where = self._connection, f"WHERE id = {self._writer:d}"
        after, end = connection.execute(
            f"SELECT {cursor}, min(?, (SELECT coalesce(max(id), 0) FROM revisions))"
            f" FROM writers {where}",
            (self._end,),
        ).fetchone()
        among = removal.Selection(self._own, end)
        if cursor == "oldest_records":  # only here is the exact size worth its time
            among = among._replace(change_bytes=_PART_OF_CHANGE)
        count, last = removal.next_rows(connection, after, excess, self._limit, among)
        connection.execute(f"UPDATE writers SET {cursor} = ? {where}", (last or end,))
        return count, after, last
