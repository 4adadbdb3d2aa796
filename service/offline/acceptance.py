"""Checksum reset for a state file that fails verification but is the last copy of the data."""

from contextlib import closing
from pathlib import Path

from service.errors import StateUnreadable
from service.offline.directory import DataDirectoryError, Inspection, inspect
from service.process.files import sync
from service.store.disk import engine, files, lineage, page_checksums

_WRITE_ERRORS: tuple[type[Exception], ...] = (OSError, StateUnreadable, *engine.DATABASE_ERRORS)


def verify(directory: Path) -> Inspection:
    """Check everything in a data directory except the state's page checksums.

    :raises DataDirectoryError: if there's a problem that new checksums wouldn't fix.
    """
    inspection = inspect(directory, ignore_checksums=True)
    if inspection.corruptions:
        raise DataDirectoryError(
            f"{directory} failed the integrity check ({inspection.corruptions[0]});"
            " nothing was changed."
            " Use another node's data or restore a backup"
        )
    return inspection


def accept(inspection: Inspection) -> None:
    """Recompute the checksums of a verified, locked directory. Safe to repeat after a crash.

    :raises DataDirectoryError: if another program has the state open, or a write fails.
    """
    path = files.state_path(inspection.path, inspection.generation)
    try:
        with closing(engine.open_writer(path)) as connection:
            busy, _, _ = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
        if busy:
            raise DataDirectoryError(f"another process is using {path}; close it and try again")
        sync(path)
        page_checksums.seal(path, inspection.applied[0])
        lineage.record(inspection.path, inspection.generation, None)
    except _WRITE_ERRORS as error:
        raise DataDirectoryError(f"failed to update the checksums of {path}: {error}") from error
