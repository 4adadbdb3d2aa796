"""Backup scheduling, storage, and retention."""

import asyncio
import errno
import os
import shutil
import stat
import sys
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import IO, Any

import pytest

from kvorum.snapshots import s3, state_bin
from kvorum.snapshots.container import Reader
from kvorum.snapshots.errors import BackupStorageError, SnapshotInvalid
from kvorum.snapshots.msgpack import Unpacker
from kvorum.snapshots.names import Backup, parse_backup_names
from kvorum.snapshots.storage import Directory
from service.domain.commands import (
    Command,
    KvPut,
    RecordBackup,
    RestoreBegin,
    RestoreCommit,
    SwitchAcl,
)
from service.errors import SettingsInvalid
from service.features.backup import tasks
from service.features.backup.restore import rehearse
from service.features.backup.schedule import job
from service.features.backup.schedule import worker as backup_worker
from service.features.backup.schedule.job import Job, Outcome
from service.features.backup.schedule.retention import expired_backups
from service.settings import load, rules
from service.settings.backups import Retention
from service.store.rows.acl import AclMode
from tests.support.closed_port import CLOSED_ADDRESS
from tests.support.state_node import Node

CLUSTER_ID = "01234567-89ab-4def-8123-456789abcdef"
TAG = "0123456789ab"
HOUR = 3_600
DAY = 86_400
MONDAY = 20_003 * DAY


class Leader:
    """A backup scheduler with a real state machine and fake clocks."""

    def __init__(self, node: Node, wall: float = MONDAY) -> None:
        self.node = node
        self.wall = wall
        self.steady = 0.0
        self.outcome = Outcome("a.snap")
        self.attempts = 0
        self.settings = load({"KVORUM_BACKUP_TO": "/backups"})
        self.server = SimpleNamespace(barrier=lambda: asyncio.sleep(0))
        self.context: Any = SimpleNamespace(
            read=lambda query: node.reader.tables(query)[0],
            propose=self._propose,
            settings=self.settings,
            server=self.server,
            node=SimpleNamespace(
                cluster_id=CLUSTER_ID, acl_mode=lambda: AclMode(True, True), others=list
            ),
        )
        self.schedule = tasks.Schedule(
            self.context, self._run, lambda: self.wall, lambda: self.steady
        )

    def tries_after(self, seconds: float) -> bool:
        """Advance the clocks, and return whether the scheduler starts a backup."""
        self.wall = self.wall + seconds
        self.steady = self.steady + seconds
        before = self.attempts
        asyncio.run(self.schedule.step())
        return self.attempts > before

    async def _run(self, _job: Job) -> Outcome:
        self.attempts += 1
        return self.outcome

    async def _propose(self, command: Command) -> None:
        assert self.node.apply(command) == [True]


@pytest.fixture
def leader(node: Node) -> Leader:
    """The leader of a cluster that has no backups yet."""
    return Leader(node)


def test_a_new_leader_continues_the_schedule(leader: Leader) -> None:
    """It knows the last backup's age and waits out the rest of the interval."""
    assert [leader.tries_after(seconds) for seconds in (0, HOUR - 1, 1)] == [True, False, True]
    second = Leader(leader.node, leader.wall + 600)
    assert second.schedule.numbers() == {
        "backup_age_seconds": 600,
        "backup_interval_seconds": 3600,
        "backup_failures_total": 0,
    }
    assert [second.tries_after(seconds) for seconds in (0, 2_999, 1)] == [False, False, True]


def test_a_lagging_leader_catches_up_before_it_makes_a_backup(leader: Leader) -> None:
    """Otherwise, it could miss the previous leader's backup."""
    record = RecordBackup(MONDAY * 1000, "/backups", "a.snap", "")
    leader.server.barrier = lambda: leader.context.propose(record)
    assert not leader.tries_after(0)


def test_new_backup_is_made_right_after_a_restore(leader: Leader) -> None:
    """A backup of the pre-restore state doesn't count, even if it finishes afterward."""
    leader.outcome = Outcome(Backup(TAG, 1, MONDAY, 0).name)
    assert leader.tries_after(0)
    leader.node.apply(RestoreBegin("r"), RestoreCommit("r", 0, 0, 0))
    assert (leader.tries_after(1), leader.schedule.report()["backup"]["last"]) == (True, "")
    leader.outcome = Outcome(Backup(TAG, 5, MONDAY, 0).name)
    assert [leader.tries_after(1), leader.tries_after(1)] == [True, False]


def test_wrong_clocks_do_not_stop_backups(leader: Leader) -> None:
    """This covers a backup dated in the future and a frozen clock."""
    assert Leader(leader.node, MONDAY + 9_999 * DAY).tries_after(0)
    assert [leader.tries_after(0), leader.tries_after(0)] == [True, False]
    leader.steady += HOUR
    assert leader.schedule.numbers()["backup_age_seconds"] == HOUR
    assert leader.tries_after(0)


@pytest.mark.gate
def test_failures_are_counted_and_retried_after_growing_pauses(leader: Leader) -> None:
    """The backup age keeps growing, even if no backup has ever succeeded."""
    leader.outcome = Outcome(failure="no room")
    tried = [leader.tries_after(seconds) for seconds in (0, 9, 1, 19, 1)]
    assert tried == [True, False, True, False, True]
    assert leader.schedule.numbers() == {
        "backup_age_seconds": 30,
        "backup_interval_seconds": 3600,
        "backup_failures_total": 3,
    }
    assert leader.schedule.report()["backup"]["failure"] == "no room"
    assert leader.tries_after(40)
    assert all(leader.tries_after(tasks.RETRY_SECONDS_MAX) for _ in range(1_030))
    leader.outcome = Outcome("b.snap")
    assert leader.tries_after(tasks.RETRY_SECONDS_MAX)
    expected = {"last": "/backups/b.snap", "age_seconds": 0, "failure": ""}
    assert leader.schedule.report() == {"backup": expected}


def test_backup_destination_can_change_at_runtime(leader: Leader) -> None:
    """A new destination gets a backup immediately. Without one, there are no metrics."""
    assert leader.tries_after(0)
    leader.context.settings = replace(leader.settings, backup_to="/other")
    assert leader.tries_after(0)
    leader.context.settings = replace(leader.settings, backup_to="")
    assert (leader.tries_after(DAY), leader.schedule.numbers()) == (False, {})


def test_retention_keeps_recent_daily_and_weekly_backups() -> None:
    """Hours are relative to a Monday. The new backup is on the Tuesday three weeks later."""
    made = [Backup(TAG, hour, MONDAY + hour * HOUR, 1) for hour in range(22 * 24 + 6)]
    removed = expired_backups(
        [backup.name for backup in made], made[-1], Retention(last=2, daily=3, weekly=3)
    )
    kept = [divmod(backup.index, 24) for backup in made if backup not in removed]
    assert kept == [(13, 23), (20, 23), (21, 23), (22, 4), (22, 5)]


def test_retention_removes_only_older_backups_of_this_cluster() -> None:
    """Backups are ordered by index, not by timestamp."""
    new = Backup(TAG, 9, MONDAY, 0)
    future = Backup(TAG, 5, MONDAY + 999 * DAY, 7)
    others = [future._replace(cluster="0" * 12).name, new._replace(index=10).name, "notes.txt"]
    others += [future.name + ".gpg", future.name.replace("-5-", "-05-")]
    assert expired_backups([future.name, *others], new, Retention()) == [future]


@pytest.fixture
def wanted(node: Node, tmp_path: Path) -> Job:
    """A backup job for a state that has changed since its last successful backup."""
    node.apply(KvPut(b"a", b"1"))
    made = Job(str(node.directory), CLUSTER_ID, str(tmp_path / "backups"), "last=1", True)
    assert backup_worker.back_up(made).failure == ""
    node.apply(KvPut(b"b", b"2"))
    return made


def names(wanted: Job) -> list[str]:
    """List the files at a job's destination."""
    return sorted(path.name for path in Path(wanted.destination).iterdir())


def test_a_good_backup_replaces_the_old_one(wanted: Job) -> None:
    """The new file is private, and this cluster's partial files are removed."""
    place = Path(wanted.destination)
    [old] = names(wanted)
    foreign = old.replace(TAG, "f" * 12) + ".partial"
    for name in (old + ".partial", foreign):
        (place / name).touch()
    outcome = backup_worker.back_up(wanted)
    assert names(wanted) == [outcome.name, foreign]
    assert [backup.keys for backup in parse_backup_names(names(wanted))] == [2]
    modes = [stat.S_IMODE(path.stat().st_mode) for path in (place, place / outcome.name)]
    assert modes == [0o700, 0o600]
    with (place / outcome.name).open("rb") as file:
        rehearse(file.read)


@pytest.mark.parametrize("has_stored_mode", [True, False])
def test_a_backup_records_acl_settings_that_are_ahead_of_the_mode(
    leader: Leader, tmp_path: Path, has_stored_mode: bool
) -> None:
    """A new cluster can take its first backup before it has stored any mode."""
    if has_stored_mode:
        leader.node.apply(SwitchAcl(False, False))
    place = tmp_path / "backups"
    leader.context.settings = replace(
        leader.settings, data_dir=leader.node.directory, backup_to=str(place)
    )
    schedule = tasks.Schedule(leader.context, partial(asyncio.to_thread, backup_worker.back_up))
    asyncio.run(schedule.step())
    modes = []

    def read_mode(read: Any) -> None:
        header, records = state_bin.read(Unpacker(read))
        modes.append(header.acl_mode)
        list(records)

    with next(place.iterdir()).open("rb") as file:
        Reader(file.read).read_all(read_mode)
    assert modes == ["deny"]


def _full(*_arguments: object) -> None:
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def _lossy(source: IO[bytes], target: IO[bytes]) -> None:
    target.write(source.read()[:-1])


def _refused(*_arguments: object) -> None:
    raise SnapshotInvalid("it names a key")


@pytest.mark.parametrize(
    ("fault", "failure"),
    [
        ((shutil, "copyfileobj", _full), "No space left on device"),
        ((shutil, "copyfileobj", _lossy), "checksum mismatch"),
        ((backup_worker, "validate_snapshot", _refused), "the snapshot failed validation"),
        ((backup_worker, "RESERVE_BYTES", 10**18), "MB of free space"),
    ],
)
def test_a_failed_backup_changes_nothing(
    wanted: Job, monkeypatch: pytest.MonkeyPatch, fault: tuple[Any, str, Any], failure: str
) -> None:
    """The old backup remains, and no new file is left behind."""
    before = names(wanted)
    monkeypatch.setattr(*fault)
    outcome = backup_worker.back_up(wanted)
    assert (outcome.name, names(wanted)) == ("", before)
    assert failure in outcome.failure


def test_backup_succeeds_even_if_removing_old_ones_fails(
    wanted: Job, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cleanup failure is still reported."""
    monkeypatch.setattr(Directory, "remove", lambda self, _name: self.store("a/b", None))
    outcome = backup_worker.back_up(wanted)
    assert outcome.name in names(wanted)
    assert "deleting old backups failed" in outcome.failure


@pytest.mark.parametrize(
    ("program", "seconds", "failure"),
    [
        ("import signal; signal.pause()", 0.1, "timed out"),
        ("import os; os.kill(os.getpid(), 9)", 200, "was killed"),
        ("raise KeyError", 200, "exited with code 1"),
    ],
)
def test_backup_fails_if_its_process_hangs_or_dies(
    monkeypatch: pytest.MonkeyPatch, program: str, seconds: float, failure: str
) -> None:
    """The agent itself is unaffected."""
    monkeypatch.setattr(job, "ARGV", (sys.executable, "-c", program))
    monkeypatch.setattr(job, "SECONDS_MAX", seconds)
    assert failure in asyncio.run(job.run(Job("", "", "", "", True))).failure


def test_s3_error_message_omits_the_request_headers_that_s3_echoes() -> None:
    """S3 echoes the request headers when a signature is invalid."""
    body = "<Code>SignatureDoesNotMatch</Code><CanonicalRequest>x-amz-security-token:secret"
    assert s3.reason(OSError(f"403: {body}")) == "S3 returned SignatureDoesNotMatch"


@pytest.mark.parametrize(
    ("name", "value"), [("AWS_ENDPOINT_URL", "store:9000"), ("AWS_ACCESS_KEY_ID", "id\n")]
)
def test_malformed_aws_environment_variable_is_named_in_the_error(
    monkeypatch: pytest.MonkeyPatch, name: str, value: str
) -> None:
    """The S3 library would otherwise panic."""
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://{CLOSED_ADDRESS}")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    monkeypatch.setenv(name, value)
    with pytest.raises(BackupStorageError, match="AWS_"):
        s3.Bucket("s3://bucket").sizes()


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *(
            ("to", value)
            for value in ("backups", "s3://", "s3://id:secret@bucket", "s3://bucket/../a")
        ),
        *(("every", value) for value in ("0s", "60", "1w")),
        *(("keep", value) for value in ("24", "last=0", "last=1,last=2", "yearly=1")),
    ],
)
def test_invalid_settings_are_refused(name: str, value: str) -> None:
    """The message says what is allowed."""
    with pytest.raises(SettingsInvalid, match=f"backup_{name}: .* allowed: "):
        load({f"KVORUM_BACKUP_{name.upper()}": value})


def test_startup_fails_if_s3_is_configured_but_its_package_is_missing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert load({"KVORUM_BACKUP_TO": "s3://bucket/a/"}).backup_to
    monkeypatch.setattr(rules, "find_spec", lambda _name: None)
    with pytest.raises(SettingsInvalid, match="pip install obstore"):
        load({"KVORUM_BACKUP_TO": "s3://bucket/a/"})
