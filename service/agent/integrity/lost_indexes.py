"""Finishes a ``kvorum data recover`` that may have lost writes, by skipping their indexes.

Reusing them would reissue fencing tokens. The node does this at its first start, because the state
and the log can't change in one transaction, and only the node can repeat it after any crash.
"""

from pathlib import Path
from sqlite3 import Connection

from raft.offline import amend_state
from raft.storage.snapshots import FileSnapshots
from raft.storage.sqlite import SqliteLog
from service.store.file_format import TIME_MS_MAX
from service.store.index_offset import unused_index
from service.store.machine import KvMachine

RECORD = "lost-indexes"
"""The recovery's Raft term, until the indexes have been skipped."""


def skip(data_dir: Path, log: SqliteLog, state: KvMachine) -> None:
    """Skip ahead if a recovery asked for it. Call this before Raft starts."""
    # In a later term, an older release has started the node, and other members may have its log.
    if log.get(RECORD) != b"%d" % log.hard_state().term:
        return

    def amend() -> None:
        state.skip_to(unused_index(), _discard)
        state.checkpoint()

    amend_state(
        log_store=log,
        stable_store=log,
        snapshot_store=FileSnapshots(data_dir / "snapshots"),
        machine=state,
        amend=amend,
        records=((RECORD, b""),),
    )


def _discard(connection: Connection, kept: int, index: int) -> None:
    """Make the history reject the skipped indexes, as it does after a restore.

    Reads by time still work, because we don't know when the lost writes were made.
    """
    connection.execute("INSERT INTO restores VALUES (?, ?, ?)", (index, kept, TIME_MS_MAX))
