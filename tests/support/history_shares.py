"""Verifies the per-writer history usage counters by recomputing them."""

from collections import Counter
from sqlite3 import Connection

from service.features.history import accounting, level6, rows

_RECOUNT = f"""
    SELECT actor, sum(record), total(value) FROM (
        SELECT actor, {rows.CHANGE_BYTES} AS record, 0 AS value FROM changes
        UNION ALL SELECT actor, {rows.RECORD_BYTES}, length(old)
            FROM revisions LEFT JOIN changes USING (at)
        UNION ALL SELECT writer, record_bytes, value_bytes FROM attachments
    ) GROUP BY actor HAVING sum(record) + total(value) ORDER BY actor
"""
_SHARES = """
    SELECT id, record_bytes, value_bytes FROM writers WHERE record_bytes OR value_bytes ORDER BY id
"""


def check_shares(connection: Connection) -> int:
    """Assert that per-writer and total usage are accurate, and return the number of writers."""
    recount = connection.execute(_RECOUNT).fetchall()
    assert not accounting.backlog(connection)
    assert connection.execute(_SHARES).fetchall() == recount
    assert rows.read_meta(connection).bytes == sum(record + value for _, record, value in recount)
    if not level6.is_active(connection):
        totals = Counter[int]()
        for writer, record, value in recount:
            totals[accounting.token_id(writer)] += record + value
        ranked = connection.execute("SELECT id, token_bytes FROM writers ORDER BY id").fetchall()
        assert ranked == [(writer, totals[accounting.token_id(writer)]) for writer, _, _ in recount]
    return len(recount)
