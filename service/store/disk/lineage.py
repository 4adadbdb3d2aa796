"""Records whether a node built its state from the log or copied it from another node.

A copy inherits its source's corruption, so it isn't independent evidence when replicas differ. The
*snapshot index* is the log index of the last Raft snapshot the node installed, 0 if it applied
every entry itself, or None if that's unknown.

The record names the generation it describes. If it's lost, or a level 6 release replaces the state
file without updating it, the answer is unknown instead of wrong.
"""

from contextlib import suppress
from pathlib import Path

from service.process.files import replace_file

FILE_NAME = "state-lineage"


def read(data_dir: Path, generation: int) -> int | None:
    """Return the snapshot index of a state file."""
    if generation == 1:  # Installing a snapshot always starts a new generation.
        return 0
    try:
        recorded_generation, snapshot_index = map(int, (data_dir / FILE_NAME).read_bytes().split())
    except (OSError, ValueError):
        return None
    return snapshot_index if recorded_generation == generation else None


def record(data_dir: Path, generation: int, snapshot_index: int | None) -> None:
    """Record the snapshot index of the state file that just became current, if the disk allows."""
    if generation > 1 and snapshot_index is not None:
        content = b"%d %d\n" % (generation, snapshot_index)
        with suppress(OSError):
            replace_file(data_dir / FILE_NAME, content, durable=False)
