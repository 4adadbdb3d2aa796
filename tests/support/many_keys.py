"""Gives nodes a million keys within seconds, by writing directly into their state files."""

from contextlib import closing
from pathlib import Path

from service.store import statements
from service.store.disk import engine, files, page_checksums

_INSERT = """
    WITH RECURSIVE numbers (n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM numbers WHERE n + 1 < ?)
    INSERT INTO kv (key, flags, lock_index, create_index, modify_index, value)
    SELECT CAST(CASE n % 2
        WHEN 0 THEN printf('carts/cart-%07d', n)
        ELSE printf('warehouse/site-%03d/item-%07d', n / 4000, n)
    END AS BLOB), 0, 0, 1, 1, CAST(printf('{"count": %d}', n % 97) AS BLOB) FROM numbers
"""


def add_many_keys(data_dir: Path, count: int = 1_000_000) -> None:
    """Add keys to a node that was started once and is now stopped. Call this for every member.

    Half of the keys are directly in ``carts/``. The others are in ``warehouse/site-NNN/``, with
    2,000 keys in each folder.
    """
    path = files.state_path(data_dir, files.read_current(data_dir))
    with closing(engine.open_writer(path)) as connection:
        applied = connection.execute(statements.META).fetchone()[:3]
        connection.execute(_INSERT, (count,))
        connection.execute(statements.SET_META, applied)  # a trigger has changed these indexes
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
    page_checksums.seal(path, applied[0])
