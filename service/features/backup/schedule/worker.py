"""Entry point for the backup child process.

The process takes a snapshot, validates it, optionally encrypts it, uploads it, verifies the upload,
and deletes expired backups. Temporary files are anonymous and live in the data directory, which is
always writable.
"""

import hashlib
import shutil
import sys
import time
from contextlib import closing, suppress
from pathlib import Path
from sqlite3 import Connection
from typing import IO

import msgspec

from kvorum.errors import KvorumError
from kvorum.snapshots.encryption import KeyFile
from kvorum.snapshots.errors import BackupStorageError, SnapshotInvalid
from kvorum.snapshots.names import Backup, cluster_tag
from kvorum.snapshots.storage import PARTIAL, BackupStorage, open_backup_storage
from service.errors import StateUnreadable
from service.features.backup.parts import VALUE_BYTES_MAX
from service.features.backup.restore import validate_snapshot
from service.features.backup.save import open_spool, write_state
from service.features.backup.schedule.job import Job, Outcome
from service.features.backup.schedule.retention import expired_backups
from service.process.lifetime import die_with_parent
from service.settings.backups import parse_retention
from service.store.disk import engine, files

RESERVE_BYTES = 64 * 1024 * 1024
"""Disk space that must remain free for the node during a backup."""


def back_up(job: Job) -> Outcome:
    """Create and verify a backup, then delete expired backups if that succeeded."""
    directory = Path(job.data_dir)
    try:
        key_file = KeyFile(Path(job.key_file)) if job.key_file else None
        storage = open_backup_storage(job.destination)
        # List the destination first, so that the backup fails early if it's unreachable.
        existing_files = storage.sizes()
        _remove_unfinished(storage, existing_files, cluster_tag(job.cluster_id))
        with open_spool(directory) as snapshot, open_spool(directory) as encrypted:
            backup, detail = _write_snapshot(job, snapshot)
            snapshot.seek(0)
            validate_snapshot(snapshot.read, VALUE_BYTES_MAX, directory)
            if key_file:
                snapshot.seek(0)
                key_file.encrypt(snapshot, encrypted)
                detail += "; encrypted"
            _upload_and_verify(storage, backup.name, encrypted if key_file else snapshot)
    except SnapshotInvalid as error:
        return Outcome(failure="the snapshot failed validation", detail=str(error))
    except KvorumError as error:
        return Outcome(failure=str(error))
    except OSError as error:
        return Outcome(failure=f"failed to write the snapshot to {directory}: {error.strerror}")
    try:
        retention = parse_retention(job.retention)
        if retention:
            for old in expired_backups(existing_files, backup, retention):
                storage.remove(old.name)
    except BackupStorageError as error:
        return Outcome(
            backup.name, f"the backup was saved, but deleting old backups failed: {error}"
        )
    return Outcome(backup.name, detail=detail)


def _remove_unfinished(
    storage: BackupStorage, existing_files: dict[str, int], cluster: str
) -> None:
    """Delete partial files left behind by this cluster's interrupted backups."""
    for name in existing_files:
        if name.startswith(f"kvorum-{cluster}-") and name.endswith(f".snap{PARTIAL}"):
            storage.remove(name)


def _write_snapshot(job: Job, snapshot: IO[bytes]) -> tuple[Backup, str]:
    """Write a snapshot to a file, and return its metadata and details for the log."""
    directory = Path(job.data_dir)
    now_ms = time.time_ns() // 1_000_000
    if (generation := files.read_current(directory)) is None:
        raise StateUnreadable(f"{directory} has no state")
    with open_spool(directory) as spool:
        with closing(engine.open_reader(files.state_path(directory, generation))) as connection:
            connection.execute("BEGIN")
            _check_disk_space(connection, directory)
            (key_count,) = connection.execute("SELECT count(*) FROM kv").fetchone()
            indexes, writer, left_out, version = write_state(
                spool,
                job.cluster_id,
                job.include_secrets,
                with_tables=True,
                connection=connection,
                acl_strictness=job.acl_strictness,
            )
        snapshot.writelines(writer.finish(indexes.index, indexes.term, now_ms, version))
    detail = f"{snapshot.tell():,} bytes" + (f"; omitted: {left_out}" if left_out else "")
    return Backup(cluster_tag(job.cluster_id), indexes.index, now_ms // 1000, key_count), detail


def _check_disk_space(connection: Connection, directory: Path) -> None:
    """Raise ``KvorumError`` unless the disk can hold two temporary copies of the state."""
    pages, free_pages, page_bytes = (
        connection.execute(f"PRAGMA {name}").fetchone()[0]
        for name in ("page_count", "freelist_count", "page_size")
    )
    required_bytes = 2 * (pages - free_pages) * page_bytes + RESERVE_BYTES
    if (free_bytes := shutil.disk_usage(directory).free) < required_bytes:
        raise KvorumError(
            f"a backup needs {required_bytes // 10**6:,} MB of free space in {directory}, which has"
            f" {free_bytes // 10**6:,} MB"
        )


def _upload_and_verify(storage: BackupStorage, name: str, snapshot: IO[bytes]) -> None:
    """Upload a snapshot, then read it back to verify its checksum."""
    expected = _digest(snapshot)
    snapshot.seek(0)
    storage.store(name, snapshot)
    try:
        with storage.open(name) as stored:
            if _digest(stored) != expected:
                raise BackupStorageError(f"checksum mismatch after uploading {name}")  # noqa: TRY301 - shares the cleanup below
    except BackupStorageError:
        with suppress(BackupStorageError):
            storage.remove(name)
        raise


def _digest(stream: IO[bytes]) -> bytes:
    stream.seek(0)
    sha = hashlib.sha256()
    while chunk := stream.read(1024 * 1024):
        sha.update(chunk)
    return sha.digest()


def main() -> None:
    """Read a job from stdin, run it, and write the result to stdout."""
    job = msgspec.json.decode(sys.stdin.buffer.read(), type=Job)
    die_with_parent(job.parent)
    with suppress(OSError):  # make the OOM killer pick this process instead of the node
        Path("/proc/self/oom_score_adj").write_text("1000", encoding="ascii")
    sys.stdout.buffer.write(msgspec.json.encode(back_up(job)))


if __name__ == "__main__":
    main()
