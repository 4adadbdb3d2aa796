"""Measures the memory of this process."""

import mmap
from pathlib import Path


def resident_bytes() -> int:
    """The resident memory (RSS) of this process; 0 if ``/proc`` can't be read at the moment."""
    try:
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * mmap.PAGESIZE
    except OSError:
        return 0
