"""Quarantines a node's files by moving them into a subdirectory of the data directory.

The subdirectory has an ``.unfinished`` suffix until every file has been moved. After a crash, the
node completes the move on startup, before it opens any files.
"""

import logging
import re
import shutil
import time
from datetime import UTC, datetime
from enum import StrEnum
from pathlib import Path

from raft.storage.directory import sync_directory
from raft.storage.failures import translate_os_error

log = logging.getLogger(__name__)

_STATE_FILES = re.compile(r"CURRENT(\.new)?|state-.*|capture-.*")
_ALL_FILES = re.compile(
    rf"log\.(db|db-wal|db-shm|db-journal|witness)|snapshots|catch-up-index|{_STATE_FILES.pattern}"
)
_TIMESTAMP = r"[0-9]{8}T[0-9]{6}\.[0-9]{6}Z"
_UNFINISHED_SUFFIX = ".unfinished"


class Kind(StrEnum):
    """The reason for a quarantine. Each value is the prefix of the directory name.

    :cvar DAMAGED_STATE: the state is corrupt. Unlike the other kinds, this leaves the log in place.
    :cvar DAMAGED: the data is corrupt and can't be rebuilt locally.
    :cvar REMOVED: a removed node is about to rejoin.
    :cvar BY_HAND: an operator requested the quarantine.
    """

    DAMAGED_STATE = "damaged-state-"
    DAMAGED = "damaged-"
    REMOVED = "removed-"
    BY_HAND = "set-aside-"


_INTERRUPTED = re.compile(rf"({'|'.join(Kind)}){_TIMESTAMP}{re.escape(_UNFINISHED_SUFFIX)}")


def data_files(data_dir: Path) -> list[Path]:
    """Return the paths of the node's live data, excluding quarantined files."""
    return sorted(path for path in data_dir.iterdir() if _ALL_FILES.fullmatch(path.name))


def directories(data_dir: Path) -> list[Path]:
    """Return the quarantine directories."""
    return sorted(path for path in data_dir.iterdir() if path.name.startswith(tuple(Kind)))


def former_data(data_dir: Path) -> list[Path]:
    """Return the quarantine directories that hold all of a node's files, not just its state."""
    return [path for path in directories(data_dir) if not path.name.startswith(Kind.DAMAGED_STATE)]


def quarantine_data(data_dir: Path, kind: Kind) -> Path:
    """Move the node's files into a new quarantine directory, and return its path.

    The caller must hold the data directory lock and have closed all files. Older directories of the
    same kind are then deleted, unless the kind is :attr:`Kind.BY_HAND`.

    :raises StorageError: if a disk operation fails.
    """
    name_pattern = re.compile(re.escape(kind) + _TIMESTAMP)
    older_directories = [path for path in data_dir.iterdir() if name_pattern.fullmatch(path.name)]
    now = datetime.fromtimestamp(time.time_ns() / 1e9, UTC)
    destination = data_dir / f"{kind}{now:%Y%m%dT%H%M%S.%fZ}"
    try:
        destination.with_name(destination.name + _UNFINISHED_SUFFIX).mkdir(mode=0o700)
        sync_directory(data_dir)
    except OSError as error:
        raise translate_os_error("quarantine files", error, destination) from error
    finish(data_dir)
    if kind is not Kind.BY_HAND:
        for path in older_directories:
            shutil.rmtree(path, ignore_errors=True)
            log.info(
                "deleted old quarantine directory %s (superseded by %s)",
                path,
                destination.name,
            )
    return destination


def finish(data_dir: Path) -> None:
    """Finish moving files into quarantine, if a crash has interrupted the move.

    :raises StorageError: if a disk operation fails.
    """
    try:
        for unfinished in sorted(data_dir.iterdir()):
            if not _INTERRUPTED.fullmatch(unfinished.name):
                continue
            state_only = unfinished.name.startswith(Kind.DAMAGED_STATE)
            for path in data_files(data_dir):
                if not state_only or _STATE_FILES.fullmatch(path.name):
                    path.rename(unfinished / path.name)
            sync_directory(unfinished)
            unfinished.rename(
                unfinished.with_name(unfinished.name.removesuffix(_UNFINISHED_SUFFIX))
            )
            sync_directory(data_dir)
    except OSError as error:
        raise translate_os_error("quarantine files", error, data_dir) from error
