"""Records whether a node's state counts as evidence when replicas differ.

A copy inherits its source's corruption, so it isn't independent until a comparison confirms it. The
*snapshot index* is the log index of the last Raft snapshot that the node installed, 0 if there's
been none since that confirmation, :data:`OUTVOTED` if the state is wrong, or None if it's unknown.

The record names the generation it describes. If it's lost, or a level 6 release replaces the state
file without updating it, the answer is unknown instead of wrong.
"""

from contextlib import suppress
from pathlib import Path

from service.process.files import replace_file

FILE_NAME = "state-lineage"
OUTVOTED = -1


def read(data_dir: Path, generation: int) -> int | None:
    """Return the snapshot index of a state file."""
    with suppress(OSError, ValueError):
        recorded_generation, snapshot_index = map(int, (data_dir / FILE_NAME).read_bytes().split())
        if recorded_generation == generation:
            return snapshot_index
    return 0 if generation == 1 else None  # Installing a snapshot always starts a new generation.


def record(data_dir: Path, generation: int, snapshot_index: int | None) -> None:
    """Record the snapshot index of the current state file, if the disk allows."""
    with suppress(OSError):
        if snapshot_index is None or (generation, snapshot_index) == (1, 0):
            (data_dir / FILE_NAME).unlink()
        else:
            replace_file(data_dir / FILE_NAME, b"%d %d\n" % (generation, snapshot_index))
