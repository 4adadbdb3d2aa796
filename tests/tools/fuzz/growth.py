"""Checks that the processes of a cluster do not keep growing while they receive inputs."""

import re
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from tests.support.cluster import Cluster
from tests.tools.fuzz.judge import processes

WARM_LOOKS = 3
"""Before these were taken, caches and the log are still being filled."""
BYTES_MAX = 96 * 1024 * 1024
"""What a process may take more than when it was warm: the log in memory and large answers."""
FILES_MAX = 64


class Look(NamedTuple):
    """What a process has.

    :ivar bytes: of memory that are resident.
    :ivar files: how many are open.
    """

    bytes: int
    files: int


Looks = dict[str, Look]


def look(cluster: Cluster) -> Looks:
    """What each process of a cluster has, by its name."""
    found = {}
    for node in cluster.nodes:
        for name, pid in processes(node).items():
            status = re.search(r"VmRSS:\s+([0-9]+)", Path(f"/proc/{pid}/status").read_text())
            files = len(list(Path(f"/proc/{pid}/fd").iterdir()))
            found[f"{node.name}'s {name}"] = Look(int(status[1]) * 1024 if status else 0, files)
    return found


def grown(looks: Sequence[Looks]) -> str:
    """What has grown too far since the processes were warm; empty when nothing has.

    The smaller of two looks counts: what is there for a moment only is no growth.

    :param looks: one after each batch since the nodes were started.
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


def _least(looks: Sequence[Looks], name: str) -> Look:
    """The least that a process had of each."""
    return Look(min(look[name].bytes for look in looks), min(look[name].files for look in looks))
