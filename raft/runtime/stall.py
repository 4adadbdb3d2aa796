"""Detects that a write to the Raft log hangs for longer than ``disk_stall_ms``."""

from raft.config import RaftConfig
from raft.runtime.disk import Disk


class Stall:
    """Measures how long the current write to the log has lasted, in ticks of this node. A pause of
    the whole process does not count, because no ticks happen during the pause.
    """

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._reports = self._silent_ticks = 0

    def tick(self) -> None:
        """Add one tick to the duration of the current disk write, or restart the count if the disk
        has made progress.
        """
        if self._disk.idle or self._disk.reports != self._reports:
            self._reports = self._disk.reports
            self._silent_ticks = 0
        else:
            self._silent_ticks += 1

    def lasts(self, config: RaftConfig) -> bool:
        """Whether the current write has lasted for at least ``disk_stall_ms``."""
        return self._silent_ticks * config.tick_ms >= config.disk_stall_ms
