"""Checks that reject data that's too old for this version to read.

The *baseline* is the lowest feature level that this version supports. Log entries don't record the
level at which they were applied, but a log's first command shows the level at which the cluster was
created. Since levels only increase, the whole log is safe to replay if that command sets the level
to at least the baseline. A state that hasn't applied any command yet is called *blank*.

See docs/design/storage.md.
"""

from pathlib import Path

from service.domain.codec import decode
from service.domain.commands import RaiseLevel
from service.domain.levels import BASELINE, BASELINE_COMMIT
from service.errors import CommandInvalid, CommandUnknown, DataTooOld, StateUnreadable
from service.store import file_format
from service.store.disk import files, page_checksums


def check_first_command(index: int, data: bytes) -> None:
    """Check that a log's first command raises the feature level to at least the baseline.

    :raises DataTooOld: if it doesn't. A command that can't be decoded is also assumed to be too
        old, unless it declares a level that's newer than this version.
    """
    try:
        _, command = decode(data)
    except CommandUnknown:
        return  # Too new rather than too old. Applying it reports that the node needs an upgrade.
    except CommandInvalid:
        command = None
    if not isinstance(command, RaiseLevel) or command.level < BASELINE:
        raise DataTooOld(
            f"Raft log entry {index} predates feature level {BASELINE}, so this version can't"
            " replay it"
        )


def check_directory(data_dir: Path) -> None:
    """Reject a data directory whose state is below the baseline level, without modifying it.

    Call this before locking the directory or opening its databases, since both write to it. Missing
    or corrupt files pass, because the caller reports or repairs them when it opens them.

    :raises DataTooOld: with instructions for upgrading.
    """
    try:
        generation = files.read_current(data_dir) or max(files.generations(data_dir), default=0)
        path = files.state_path(data_dir, generation)
        with path.open("rb") as file:
            level = file_format.level_in_header(file.read(file_format.HEADER.size))
        if level is not None and level < BASELINE:
            # Double-check: this header may be corrupt, or the write-ahead log may have a newer one.
            level = file_format.level_in_header(page_checksums.first_page(path))
    except (OSError, StateUnreadable):
        return
    if level is not None and level < BASELINE:
        raise DataTooOld(
            f"the data in {data_dir} is at feature level {level}, but this version needs at least"
            f" level {BASELINE}. Nothing was changed. First upgrade every node to kvorum 1.3"
            f" (git checkout {BASELINE_COMMIT}) and wait until all of them reach level {BASELINE};"
            " see docs/operations/upgrades.md"
        )
