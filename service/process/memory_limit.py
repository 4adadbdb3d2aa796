"""Explains why the kernel may have killed a process, with the facts from this process's cgroup."""

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

_ADVICE = "a node needs at least 256 MB of memory; see docs/operations/nodes.md#memory"
_NO_LIMIT_BYTES = 1 << 60  # cgroup v1 writes a huge number for "no limit"


def memory_advice(root: Path = Path("/")) -> str:
    """Advice about the memory limit, to append to the log line about a process killed by SIGKILL.

    :param root: the directory that contains ``proc`` and ``sys``.
    """
    limits, kills = [], []
    for group in _groups(root):
        limit = _read(group / "memory.max") or _read(group / "memory.limit_in_bytes")
        if limit.isdecimal() and int(limit) < _NO_LIMIT_BYTES:
            limits.append(int(limit))
        events = _read(group / "memory.events") or _read(group / "memory.oom_control")
        kills += re.findall(r"^oom_kill (\d+)$", events, re.MULTILINE)
    facts = []
    if kills and int(kills[0]):  # the outer groups also count the kills of other programs
        facts.append("out of memory: the kernel has killed a process of this cgroup")
    if limits:
        facts.append(f"the cgroup's memory limit is {min(limits) >> 20} MiB")
    return f"({'; '.join((*facts, _ADVICE))})"


def _groups(root: Path) -> Iterator[Path]:
    """The directories of this process's memory cgroup and of all groups around it, innermost first.
    A container may see only the last one, which is then its own group.
    """
    for line in _read(root / "proc/self/cgroup").splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        if controllers in {"", "memory"}:  # version 2, version 1
            own = Path(path.lstrip("/"))
            yield from (root / "sys/fs/cgroup" / controllers / one for one in (own, *own.parents))


def _read(path: Path) -> str:
    with suppress(OSError, ValueError):
        return path.read_text().strip()
    return ""
