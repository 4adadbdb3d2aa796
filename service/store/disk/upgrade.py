"""Upgrades state files of earlier formats, before the agent opens them for writing."""

from contextlib import closing
from pathlib import Path
from sqlite3 import Connection
from struct import Struct

from service.errors import StateDamaged, StateUnreadable
from service.store import statements
from service.store.disk import engine, files, page_checksums
from service.store.schema import APPLICATION_ID, FORMAT_VERSION, UNSUMMED_VERSION

_VERSIONS_AT = 60
# The user version and the application id in SQLite's header. There is another number between them.
_VERSIONS = Struct(">i4xi")
_FINDINGS_MAX = 3


def upgrade(path: Path) -> None:
    """Add the checksums to a state file of format 1, after SQLite has verified the file. Files of
    other formats stay unchanged.

    The new format number is written later, when the file is opened with its checksums. If the node
    crashes before the number is written, the file is verified again at the next start.

    :raises StateDamaged: when the file is damaged. In this case, the file stays unchanged.
    :raises StateUnreadable: when the checksums can't be written, or another process uses the file.
    """
    if not _may_lack_sums(path):
        return
    try:
        if files.sums_path(path).exists():
            with closing(engine.open_reader(path)) as reader:
                if _version_of(reader) != UNSUMMED_VERSION:
                    return  # so far, the new number is only in the write-ahead log
        with closing(engine.open_writer(path)) as connection:
            problems = [
                row[0] for row in connection.execute(f"PRAGMA integrity_check({_FINDINGS_MAX})")
            ]
            if problems != ["ok"]:
                raise StateDamaged(f"{path} is damaged: {'; '.join(problems)}")
            found = connection.execute(statements.META).fetchone()
            busy = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0]
    except engine.DATABASE_ERRORS as error:
        raise engine.failure(
            f"{path} can't be upgraded to format {FORMAT_VERSION}", error
        ) from error
    if busy or found is None:
        reason = "another process is reading it" if busy else "the file is incomplete"
        raise StateUnreadable(f"{path} can't be upgraded to format {FORMAT_VERSION}: {reason}")
    page_checksums.seal(path, found[0])


def finish(connection: Connection) -> None:
    """Write the new format number into a file whose checksums were added."""
    if _version_of(connection) == UNSUMMED_VERSION:
        connection.execute(f"PRAGMA user_version = {FORMAT_VERSION}")


def _version_of(connection: Connection) -> int:
    version: int = connection.execute("PRAGMA user_version").fetchone()[0]
    return version


def _may_lack_sums(path: Path) -> bool:
    """Whether a state file has format 1, which has no checksums. The format is read directly from
    the bytes of the file, because SQLite could change the file when it opens the file.
    """
    with files.explained(f"{path} can't be read"):
        if not path.exists():
            return False
        with path.open("rb") as file:
            file.seek(_VERSIONS_AT)
            header = file.read(_VERSIONS.size)
    return len(header) == _VERSIONS.size and _VERSIONS.unpack(header) == (
        UNSUMMED_VERSION,
        APPLICATION_ID,
    )
