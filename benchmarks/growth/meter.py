"""Measures the CPU time and peak memory of a node and its clients, using ``/proc``."""

import os
import re
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from tests.support.cluster import Node

SAMPLE_SECONDS = 0.02
_RESET_PEAK = "5"
"""Writing this to ``clear_refs`` resets a process's peak memory to its current memory."""


@dataclass
class Cost:
    """What an operation used. Memory is the peak resident size of the largest process."""

    node_seconds: float = 0
    client_seconds: float = 0
    node_mib: float = 0
    client_mib: float = 0


@contextmanager
def measuring(node: Node, clients: Callable[[], list[int]]) -> Iterator[Cost]:
    """Fill in the cost of the block when it ends.

    :param clients: returns the IDs of the running clients, which are children of this process.
    """
    cost = Cost()
    ended = threading.Event()

    def client_seconds() -> float:
        times = os.times()
        return _cpu_seconds(clients()) + times.children_user + times.children_system

    def sample() -> None:
        # A child's ru_maxrss would include the memory that it inherited from this process.
        while not ended.wait(SAMPLE_SECONDS):
            cost.client_mib = max(cost.client_mib, _peak_mib(clients()))

    for pid in (*node.pids(), *clients()):
        with suppress(OSError):
            Path(f"/proc/{pid}/clear_refs").write_text(_RESET_PEAK)
    node_before, client_before = _cpu_seconds(node.pids()), client_seconds()
    sampler = threading.Thread(target=sample)
    sampler.start()
    try:
        yield cost
    finally:
        ended.set()
        sampler.join()
    cost.node_seconds = max(0, _cpu_seconds(node.pids()) - node_before)
    cost.client_seconds = max(0, client_seconds() - client_before)
    cost.node_mib = _peak_mib(node.pids())
    cost.client_mib = max(cost.client_mib, _peak_mib(clients()))


def _cpu_seconds(pids: Iterable[int]) -> float:
    """Include the children that have ended, such as the processes that check schemas."""
    ticks = 0
    for pid in pids:
        with suppress(OSError):  # the process has ended
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            ticks += sum(map(int, fields[11:15]))  # utime, stime, cutime, and cstime
    return ticks / os.sysconf("SC_CLK_TCK")


def _peak_mib(pids: Iterable[int]) -> float:
    peaks = [0]
    for pid in pids:
        with suppress(OSError):  # the process has ended
            peaks += map(
                int, re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
            )
    return max(peaks) / 1024
