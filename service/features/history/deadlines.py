"""Records key expiration times in the history, from feature level 9.

A revision holds the deadline of the content that it replaced. Adding, clearing, or shortening a TTL
is a change even if the value stays the same. A *renewal*, which only moves it later, isn't.
"""

from sqlite3 import Connection

from service.domain.stored_texts.changes import TTL_ENDED
from service.features.history import accounting

UNKNOWN = 0
"""The deadline of an old value that release 3.0 only knew to have had a TTL."""
TTL_MARK = " (TTL)"
"""What release 3.0 appended to the address of a change that set a TTL."""


def migrate(connection: Connection) -> None:
    """Convert what release 3.0 knew about TTLs, and remove its mark from the addresses."""
    marked = f"FROM changes WHERE address GLOB '*{TTL_MARK}'"
    connection.execute(
        f"UPDATE revisions SET old_expires_ms = {UNKNOWN} WHERE old_flags IS NOT NULL"
        f" AND previous IN (SELECT at {marked})"
    )
    connection.execute(
        "UPDATE revisions SET old_expires_ms = stamp_ms FROM changes"
        " WHERE changes.at = revisions.at AND reason = ? AND address = ''",
        (TTL_ENDED,),
    )
    writer = accounting.writer_sql(connection).of_change
    sizes = f"SELECT {writer} AS writer, {len(TTL_MARK)} AS record, 0 AS value {marked}"
    accounting.add(connection, f"{sizes} {accounting.NO_FLATTENING}", {}, sign=-1)
    connection.execute(
        f"UPDATE changes SET address = substr(address, 1, length(address) - {len(TTL_MARK)})"
        f" WHERE at IN (SELECT at {marked})"
    )
