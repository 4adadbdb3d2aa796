"""Apply the most expensive command of each kind that kvorum's limits accept, under a memory cap.

A command that doesn't fit would crash every node, and again after each restart. Each one is applied
in a process of its own, whose heap is limited to 512 MiB, the Helm chart's default.
"""

import argparse
import multiprocessing
import resource
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from service.domain.commands import Command
from service.features.state import REGISTRY
from service.store.machine import KvMachine
from tests.support.state_node import entry
from tests.tools.record_log.contents import outcomes
from tests.tools.worst_commands.scenarios import MIB, SCENARIOS, State

CAP_MIB = 512


class Cost(NamedTuple):
    """What applying one command took.

    :param grown_mib: how far the process's peak memory rose, or None if it ran out.
    :param is_applied: False if the command was refused, and so didn't do the expensive work.
    """

    command: type
    grown_mib: int | None
    cpu_seconds: float = 0
    is_applied: bool = False


def measure(name: str, mib: int) -> Iterator[Cost]:
    """Run a scenario, and yield the cost of each of its worst commands.

    :param mib: the amount of data to store, wherever no limit bounds it.
    """
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([__name__])
    with (
        TemporaryDirectory() as folder,
        closing(State(Path(folder), mib * MIB)) as state,
        ProcessPoolExecutor(1, context, max_tasks_per_child=1) as pool,
    ):
        for command in SCENARIOS[name](state):
            with state.closed():
                cost = pool.submit(_apply_under_cap, Path(folder), command).result()
            if cost.grown_mib is None:
                state.apply([command])  # the rest of the scenario depends on it
            yield cost


def _apply_under_cap(folder: Path, command: Command) -> Cost:
    resource.setrlimit(resource.RLIMIT_DATA, (CAP_MIB * MIB,) * 2)
    with closing(KvMachine(folder, REGISTRY)) as machine:
        entries = [(machine.applied_index + 1, 1, entry(command))]
        Path("/proc/self/clear_refs").write_text("5")  # resets the peak; see proc(5)
        before, started = _peak_mib(), time.process_time()
        try:
            (result,) = machine.apply(entries)
            machine.take_changes()
        except MemoryError:
            return Cost(type(command), None)
        seconds = time.process_time() - started
        is_applied = not any(outcome.failures for outcome in outcomes(command, result))
        return Cost(type(command), _peak_mib() - before, seconds, is_applied)


def _peak_mib() -> int:
    return int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0]) // 1024


def main() -> int:
    """Print each command's cost, and return 1 if one runs out of memory or is refused."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scenario", action="append", choices=SCENARIOS, help="(default: all)")
    parser.add_argument("--mib", type=int, default=CAP_MIB, help="how much data to store")
    options = parser.parse_args()
    has_failed = False
    for name in options.scenario or SCENARIOS:
        for cost in measure(name, options.mib):
            used = (
                f"{cost.grown_mib:4} MiB {cost.cpu_seconds:6.1f} CPU s" if cost.cpu_seconds else ""
            )
            problem = "" if cost.is_applied else "REFUSED" if used else "OUT OF MEMORY"
            print(f"{name:14} {cost.command.__name__:18} {used} {problem}", flush=True)
            has_failed |= bool(problem)
    return int(has_failed)
