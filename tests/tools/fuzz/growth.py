"""Detects memory and file descriptor leaks in the cluster being fuzzed."""

import re
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from tests.support.cluster import Cluster
from tests.tools.fuzz.checker import processes

WARM_LOOKS = 3
"""The number of warm-up samples, taken while caches and the log are still filling."""
BYTES_MAX = 96 * 1024 * 1024
"""Allowed memory growth after warm-up, which covers the in-memory log and large responses."""
FILES_MAX = 64


class ResourceSample(NamedTuple):
    """A sample of a process's resource usage.

    :ivar bytes: resident memory.
    :ivar files: the number of open files.
    """

    bytes: int
    files: int


Looks = dict[str, ResourceSample]


def look(cluster: Cluster) -> Looks:
    """Sample each process's resource usage, by process name."""
    found = {}
    for node in cluster.nodes:
        for name, pid in processes(node).items():
            status = re.search(r"VmRSS:\s+([0-9]+)", Path(f"/proc/{pid}/status").read_text())
            files = len(list(Path(f"/proc/{pid}/fd").iterdir()))
            found[f"{node.name}'s {name}"] = ResourceSample(
                int(status[1]) * 1024 if status else 0, files
            )
    return found


def grown(looks: Sequence[Looks]) -> str:
    """Describe any excessive growth since warm-up. The result is empty if there is none.

    Using the lower of two samples filters out brief spikes.

    :param looks: one sample per batch since the nodes started.
    """
    warm = looks[WARM_LOOKS:]
    if len(warm) < 4:
        return ""
    found = []
    for name in warm[0]:
        before, after = _least(warm[:2], name), _least(warm[-2:], name)
        if after.bytes - before.bytes > BYTES_MAX or after.files - before.files > FILES_MAX:
            found.append(f"{name} from {before} to {after}")
    return ", ".join(found)


def _least(looks: Sequence[Looks], name: str) -> ResourceSample:
    """Return a process's minimum usage of each resource."""
    return ResourceSample(
        min(look[name].bytes for look in looks), min(look[name].files for look in looks)
    )
