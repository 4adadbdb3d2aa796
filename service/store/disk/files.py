"""State file names and generations.

The ``CURRENT`` file in the data directory names the active state file, ``state-<generation>.db``.
Installing a Raft snapshot creates the next generation and then points ``CURRENT`` at it. Names are
never reused, because SQLite could otherwise apply an old write-ahead log to the new file.
"""

import os
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from service.errors import StateFileCorrupt, StateUnreadable
from service.process.files import replace_file, sync

CURRENT = "CURRENT"
_STATE_FILE = re.compile(r"state-([1-9][0-9]{0,17})\.db")
_LEFTOVER = re.compile(
    r"(state-([0-9]+|received)\.db(\.new)?|capture-[0-9a-z_]+\.tmp)(-wal|-shm|-journal|-sums(\.new)?)?|CURRENT\.new"
)
_FILE_SUFFIXES = ("", "-wal", "-shm", "-journal", "-sums")


@contextmanager
def wrap_os_errors(problem: str) -> Iterator[None]:
    """Reraise any ``OSError`` as :class:`StateUnreadable`, prefixed with ``problem``."""
    try:
        yield
    except OSError as error:
        raise StateUnreadable(f"{problem}: {error.strerror}") from error


def state_path(data_dir: Path, generation: int) -> Path:
    """Return the path of ``state-<generation>.db``."""
    return data_dir / f"state-{generation}.db"


def received_path(data_dir: Path) -> Path:
    """Return the path where an incoming Raft snapshot is staged until it's installed."""
    return data_dir / "state-received.db"


def rewrite_path(data_dir: Path) -> Path:
    """Return the path of the temporary directory in which the state file is rewritten."""
    return data_dir / "state-rewrite"


def checksums_path(state: Path) -> Path:
    """Return the path of the checksums for a state file."""
    return state.with_name(state.name + "-sums")


class OpenFiles:
    """The identities of a state file and its SQLite companions, which a connection must have open.

    :raises StateUnreadable: if one of the files is missing.
    """

    def __init__(self, state: Path) -> None:
        paths = [state.with_name(state.name + suffix) for suffix in ("", "-wal", "-shm")]
        with wrap_os_errors(f"{state} can't be opened"):
            self._originals = {path: path.stat() for path in paths}

    def find_detached(self) -> Path | None:
        """Return the path of a file that has been deleted, moved, or replaced, if there is one."""
        for path, original in self._originals.items():
            try:
                if not os.path.samestat(original, path.stat()):
                    return path
            except (FileNotFoundError, NotADirectoryError):
                return path
        return None


def read_current(data_dir: Path) -> int | None:
    """Return the generation that ``CURRENT`` points to, or None if that file doesn't exist.

    :raises StateUnreadable: if ``CURRENT`` is unreadable or malformed.
    """
    try:
        text = (data_dir / CURRENT).read_bytes()[:64].decode("ascii", "replace").strip()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise StateUnreadable(f"{data_dir / CURRENT} can't be read: {error.strerror}") from error
    match = _STATE_FILE.fullmatch(text)
    if match is None:
        raise StateFileCorrupt(
            f"{data_dir / CURRENT} contains {text!r}, not a name such as state-1.db"
        )
    return int(match[1])


def write_current(data_dir: Path, generation: int) -> None:
    """Point ``CURRENT`` at a generation, atomically and durably."""
    replace_file(data_dir / CURRENT, f"{state_path(data_dir, generation).name}\n".encode())


def publish(new: Path, path: Path) -> None:
    """Durably rename a finished file, replacing any leftovers from an interrupted attempt."""
    sync(new)
    remove(path)
    new.rename(path)
    sync(path.parent)


def remove(path: Path) -> None:
    """Delete a database and its auxiliary files.

    The database goes first so that no process can open it without its write-ahead log.
    """
    for suffix in _FILE_SUFFIXES:
        path.with_name(path.name + suffix).unlink(missing_ok=True)


def remove_leftovers(data_dir: Path, generation: int) -> None:
    """Delete temporary files and other generations, which a crash can leave behind.

    Only the agent calls this, at startup.
    """
    shutil.rmtree(rewrite_path(data_dir), ignore_errors=True)
    keep = {state_path(data_dir, generation).name + suffix for suffix in _FILE_SUFFIXES}
    for path in sorted(data_dir.iterdir()):
        if _LEFTOVER.fullmatch(path.name) and path.name not in keep:
            path.unlink(missing_ok=True)


def generations(data_dir: Path) -> list[int]:
    """Return the generations of all state files in the directory, in ascending order."""
    return sorted(
        int(match[1]) for path in data_dir.iterdir() if (match := _STATE_FILE.fullmatch(path.name))
    )
