"""Trims the history charged to one *writer*, which is usually a token.

Each writer has four cursors in ``trim_cursors`` that move from its oldest revision to its newest. A
revision is *surplus* if its key has at least ``RECENT_REVISIONS`` newer ones.

- ``surplus_values`` clears the old values of surplus revisions.
- ``oldest_values`` takes over when there are none left, and clears any revision's old value.
- ``surplus_records`` and ``oldest_records`` do the same, but delete whole revisions.

A cursor is an (index, key) pair, so a huge change can be trimmed in several steps. Since a revision
can become surplus after the cursor has passed it, each step also rechecks the earlier revisions of
the keys it visits.
"""

import math
from sqlite3 import Connection

from msgspec import json

from service.features.history import accounting, level6, removal
from service.features.history.removal import RECENT_REVISIONS, WITHOUT_REVISIONS
from service.features.history.rows import CHANGE_BYTES, KEYS, RECORD_BYTES, REVISION_BYTES

SCANNED_INDEXES = 8_192
"""How far one step of :class:`TiedTrimmer` reads. Changing it requires a new feature level."""
_WRITER_REVISIONS = """changes CROSS JOIN revisions ON revisions.at = changes.at AND actor = :writer
    AND changes.at >= :at AND revisions.key >= iif(changes.at = :at, :key, x'')"""
"""SQL for a writer's revisions, starting at a cursor."""
_IN_ORDER = "ORDER BY changes.at, revisions.key"
_OVERHEAD_PER_KEY = f"({CHANGE_BYTES}) / max(keys, 1)"
_ESTIMATE_ROW_BYTES = f"""SELECT max(size) FROM
    (SELECT {REVISION_BYTES} + {_OVERHEAD_PER_KEY} AS size FROM {{}} {_IN_ORDER} LIMIT 16)"""
"""Estimates the size of the next revisions, so that most steps read their rows only once."""
_SELECT_FOR_REMOVAL = f"""
    INSERT INTO removed SELECT id, revisions.at, key, deleted, actor, {RECORD_BYTES}, length(old),
        {_OVERHEAD_PER_KEY}, iif(previous > trimmed, previous, 0), heads.number - revisions.number
    FROM {{}} LEFT JOIN heads USING (key)
"""
"""SQL template that adds revisions to the ``removed`` table.

``previous`` is 0 if the predecessor was trimmed, and ``newer`` counts the key's later revisions.
"""
_TAKE = f"{_SELECT_FOR_REMOVAL} {_IN_ORDER} LIMIT :limit"
_LAST_TAKEN = "SELECT at, key FROM removed WHERE id = last_insert_rowid()"


def _predecessors_sql(condition: str) -> str:
    """Return the statement that adds the predecessors of the revisions in ``removed`` to it.

    :param condition: SQL that tests a predecessor under the alias ``older``. The search through a
        key's revisions stops at the first one that fails this test.
    """
    step = f"""SELECT older.id, older.key, older.previous FROM {{}} AS later CROSS JOIN revisions
        AS older ON older.at = later.previous AND older.key = later.key
        WHERE later.previous AND older.id NOT IN (SELECT id FROM removed) AND {condition}"""
    cte = f"found AS ({step.format('removed')} UNION ALL {step.format('found')})"
    chosen = _SELECT_FOR_REMOVAL.format("revisions CROSS JOIN changes USING (at)")
    return f"{chosen} WHERE id IN (WITH RECURSIVE {cte} SELECT id FROM found)"


_ADD_PREDECESSORS = {
    "surplus_values": _predecessors_sql(
        "(older.old IS NOT NULL OR older.old_flags IS NULL)"
        " AND (SELECT actor FROM changes WHERE at = older.at) = :writer"
    ),
    "surplus_records": _predecessors_sql("true"),
    "oldest_records": _predecessors_sql("true"),
}


class WriterTrimmer:
    """Trimmer for one batch of a writer's history.

    Each method frees up to about ``excess`` bytes and returns the number of rows scanned, or 0 if
    there was nothing to trim.

    :param limit: the maximum number of revisions to scan.
    """

    _source = _WRITER_REVISIONS

    def __init__(self, connection: Connection, writer: int, limit: int) -> None:
        self._connection = connection
        self._writer = writer
        self._limit = limit

    def trim_values(self, excess: int) -> int:
        """Remove up to about ``excess`` bytes of old values, but keep the record of each change."""
        if not (count := self._select_batch("surplus_values", excess)):
            action = "UPDATE attachments SET value_bytes = 0"
            if self._trim_attachment(action, "value_bytes", self._next_index("oldest_values")):
                return 1
            count = self._select_batch("oldest_values", excess)
        removal.drop_values(self._connection, "id IN (SELECT id FROM removed)", {})
        return count

    def trim_records(self, excess: int) -> int:
        """Delete a batch of this writer's revisions, and all older revisions of the same keys."""
        if not (count := self._select_batch("surplus_records", excess)):
            if self._trim_non_key_change(self._next_index("oldest_records")):
                return 1
            count = self._select_batch("oldest_records", excess)
        removal.remove_selected(self._connection, self._writer)
        return count

    def _trim_non_key_change(self, before: float) -> bool:
        """Delete this writer's oldest history record of a non-key change, such as a rollout.

        Only records before the index ``before`` count. Return whether one was removed.
        """
        is_level6 = level6.is_active(self._connection)
        sql_index = "changes_of_other_kinds" if is_level6 else "other_kinds_by_writer"
        oldest = self._connection.execute(
            f"SELECT at, stamp_ms, kind, prefix FROM changes INDEXED BY {sql_index}"
            f" WHERE kind != '{KEYS}' AND at < ? AND coalesce(actor, 0) = ?"
            f" AND {WITHOUT_REVISIONS} ORDER BY at LIMIT 1",
            (before, self._writer),
        ).fetchone()
        if self._trim_attachment(
            "DELETE FROM attachments", "record_bytes", oldest[0] if oldest else before
        ):
            return True
        if oldest is None:
            return False
        index, stamp_ms, kind, prefix = oldest
        if kind == "restore":
            removal.remove_change(self._connection, index, stamp_ms)
        else:  # only this prefix's history becomes incomplete
            removal.delete_changes(self._connection, "at = :at", at=index)
            accounting.mark_trimmed(self._connection, self._writer, [(prefix or b"", index)])
        return True

    def _trim_attachment(self, action: str, column: str, before: float) -> int:
        """Trim this writer's oldest *attachment*: extra history data, such as an ended rollout.

        Only rows before the index ``before`` whose ``column`` is not 0 are considered.

        :param action: an UPDATE or DELETE statement without its WHERE clause.
        :returns: the number of affected rows.
        """
        oldest = f"SELECT min(at) FROM attachments WHERE writer = ? AND at < ? AND {column}"
        statement = f"{action} WHERE at = ({oldest})"
        return self._connection.execute(statement, (self._writer, before)).rowcount

    def _next_index(self, cursor: str) -> float:
        """Return the index of this writer's next revision to trim; infinity if there is none."""
        query = f"SELECT changes.at, revisions.key FROM {_WRITER_REVISIONS} {_IN_ORDER} LIMIT 1"
        oldest = self._connection.execute(query, self._read_cursor(cursor)).fetchone()
        # Skip past changes without revisions so that later steps don't rescan them.
        end = "SELECT coalesce(max(at), 0) + 1, x'' FROM changes"
        self._move_cursor(cursor, *(oldest or self._connection.execute(end).fetchone()))
        return int(oldest[0]) if oldest else math.inf

    def _select_batch(self, cursor: str, excess: int) -> int:
        """Move a cursor over about ``excess`` bytes, and put what it trims into ``removed``.

        :returns: the number of revisions that the cursor has passed.
        """
        connection = self._connection
        removal.reset_selection(connection)
        if self._next_index(cursor) == math.inf:
            return 0
        count = self._take(cursor, excess)
        if cursor in _ADD_PREDECESSORS:
            connection.execute(_ADD_PREDECESSORS[cursor], {"writer": self._writer})
        if cursor in {"surplus_values", "surplus_records"}:
            connection.execute("DELETE FROM removed WHERE newer < ?", (RECENT_REVISIONS,))
        return count

    def _take(self, cursor: str, excess: int) -> int:
        """Add the next revisions to ``removed``, advance the cursor, and return the count.

        The batch stays within ``excess`` bytes unless it consists of a single revision.
        """
        connection = self._connection
        position = self._read_cursor(cursor)
        estimate, take = _ESTIMATE_ROW_BYTES.format(self._source), _TAKE.format(self._source)
        (row_bytes,) = connection.execute(estimate, position).fetchone()
        limit = min(self._limit, excess // row_bytes)
        limit = removal.limit_by_names(connection, f"{self._source} {_IN_ORDER}", limit, **position)
        while True:
            count = connection.execute(take, position | {"limit": max(1, limit)}).rowcount
            query = "SELECT total(record + change_bytes) + total(value) FROM removed"
            (size,) = connection.execute(query).fetchone()
            if size <= excess or count <= 1:
                break
            # The batch is too large, so retry with proportionally fewer rows.
            limit = count * excess // int(size)
            removal.reset_selection(connection)
        index, key = connection.execute(_LAST_TAKEN).fetchone()
        self._move_cursor(cursor, index, key + b"\0")
        return count

    def _read_cursor(self, cursor: str) -> dict[str, object]:
        """Return the parameters that make :data:`_WRITER_REVISIONS` begin at a cursor."""
        query = f"SELECT {cursor}_at, {cursor}_key FROM trim_cursors WHERE writer = ?"
        index, key = self._connection.execute(query, (self._writer,)).fetchone() or (0, b"")
        return {"writer": self._writer, "at": index, "key": key}

    def _move_cursor(self, cursor: str, index: int, key: bytes) -> None:
        self._connection.execute(
            f"INSERT INTO trim_cursors (writer, {cursor}_at, {cursor}_key) VALUES (?1, ?2, ?3)"
            f" ON CONFLICT DO UPDATE SET {cursor}_at = ?2, {cursor}_key = ?3",
            (self._writer, index, key),
        )


class TiedTrimmer(WriterTrimmer):
    """Deletes the surplus revisions of several writers together, in log order.

    Writers share pages, so trimming them one at a time would rewrite each page for each of them.
    """

    _source = f"""changes NOT INDEXED CROSS JOIN revisions ON revisions.at = changes.at
        AND changes.at BETWEEN :at AND :at + {SCANNED_INDEXES}
        AND actor IN (SELECT value FROM json_each(:writers))
        AND changes.at >= (SELECT surplus_records_at FROM trim_cursors WHERE writer = actor)
        AND revisions.key >= iif(changes.at = :at, :key, x'')"""

    def __init__(self, connection: Connection, writers: list[int], limit: int) -> None:
        super().__init__(connection, writers[0], limit)
        self._each = [WriterTrimmer(connection, writer, limit) for writer in writers]
        self._writers = json.encode(writers).decode()

    def trim_records(self, excess: int) -> int:
        """Delete a batch of the writers' oldest surplus revisions."""
        if count := self._select_batch("surplus_records", excess):
            removal.remove_selected(self._connection, self._writer)
        return count

    def _next_index(self, cursor: str) -> float:
        return min(trimmer._next_index(cursor) for trimmer in self._each)  # noqa: SLF001 - same class

    def _read_cursor(self, cursor: str) -> dict[str, object]:
        query = f"""SELECT {cursor}_at, {cursor}_key FROM json_each(?)
            CROSS JOIN trim_cursors ON writer = value ORDER BY 1, 2 LIMIT 1"""
        index, key = self._connection.execute(query, (self._writers,)).fetchone()
        return {"writers": self._writers, "at": index, "key": key}

    def _move_cursor(self, cursor: str, index: int, key: bytes) -> None:
        self._connection.execute(
            f"UPDATE trim_cursors SET {cursor}_at = ?2, {cursor}_key = ?3"
            " WHERE writer IN (SELECT value FROM json_each(?1))"
            f" AND ({cursor}_at, {cursor}_key) < (?2, ?3)",
            (self._writers, index, key),
        )
