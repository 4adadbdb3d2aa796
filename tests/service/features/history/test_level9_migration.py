"""The migration to feature level 9 survives a SIGKILL at any point."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest

from service.domain.commands import ExpireKeys, KvExpiring, KvPut, RaiseLevel
from service.domain.origin import Origin
from service.features.history.deadlines import TTL_MARK, UNKNOWN
from tests.support.history_shares import check_shares
from tests.support.state_node import Node, entry, open_machine

TOP = Path(__file__).parents[4]
KILLS = 12
"""How many kills are spread over the migration, and again over its commit and checkpoint."""


def migrate(directory: Path, tick: Callable[[], None]) -> int:
    """Migrate and checkpoint a state, calling ``tick`` before and during each SQL statement.

    :returns: how many ticks there were before the commit.
    """
    ticks = count()
    commits = []

    def on_sql(statement: str = "") -> None:
        number = next(ticks)
        if statement == "COMMIT":
            commits.append(number)
        tick()

    with closing(open_machine(directory)) as machine:
        # With so little cache, uncommitted pages reach the disk, as they do with a full history.
        machine._connection.execute("PRAGMA cache_size = 2")
        machine._connection.set_progress_handler(on_sql, 1_000)
        for connection in (machine._connection, machine._file.checkpointer, machine._file._pin):
            connection.set_trace_callback(on_sql)
        machine.apply([(machine.applied_index + 1, 1, entry(RaiseLevel(9)))])
        machine.checkpoint()
    return commits[0]


def kill_migrations(original: Path) -> None:
    """Migrate copies of a state in child processes, and kill all but one at different points."""
    ticks: list[None] = []
    commit = migrate(
        shutil.copytree(original, original.with_name("whole")), lambda: ticks.append(None)
    )
    for point in {*range(0, commit, commit // KILLS), *range(commit, len(ticks))[:KILLS]}:
        copy = shutil.copytree(original, original.with_name(f"killed-{point}"))
        if not (child := os.fork()):
            migrate(copy, killer(point))
            os._exit(1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGKILL


def killer(point: int) -> Callable[[], None]:
    """Return a function that kills this process once it has been called ``point`` times."""
    calls = count()
    return lambda: os.kill(os.getpid(), signal.SIGKILL) if next(calls) == point else None


@pytest.mark.gate
def test_a_killed_migration_leaves_either_level_whole(tmp_path: Path) -> None:
    """A node that restarts at level 8 migrates again, and ends up like one that wasn't killed."""
    (original := tmp_path / "original").mkdir()
    with closing(Node(original, initial_level=8)) as node:
        origin = Origin("token", address=f"127.0.0.1{TTL_MARK}")
        for round_ in range(4):
            puts = [KvPut(b"key/%d" % key, b"%d" % round_, origin=origin) for key in range(200)]
            node.apply(*(KvExpiring(put, 1_000) for put in puts))
            node.apply(ExpireKeys(2**60) if round_ == 1 else None)
        digests = {8: node.machine.digest()}

    # A new interpreter has no threads, so it's safe to fork.
    subprocess.run([sys.executable, __file__, original], env={"PYTHONPATH": str(TOP)}, check=True)

    with closing(open_machine(tmp_path / "whole")) as machine:
        digests[9] = machine.digest()
        query = f"SELECT count(*) FROM revisions WHERE old_expires_ms = {UNKNOWN}"
        assert machine._connection.execute(query).fetchone()[0] >= 400
        check_shares(machine._connection)
    levels = []
    for directory in tmp_path.glob("killed-*"):
        with closing(open_machine(directory)) as machine:
            levels.append(machine.level)
            assert machine.digest() == digests[machine.level], directory.name
            if machine.level == 8:
                machine.apply([(machine.applied_index + 1, 1, entry(RaiseLevel(9)))])
                assert machine.digest() == digests[9], directory.name
    assert levels.count(8) > KILLS
    assert levels.count(9) > 1


if __name__ == "__main__":
    kill_migrations(Path(sys.argv[1]))
