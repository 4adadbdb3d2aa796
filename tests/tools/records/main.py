"""Run simulated schedules, and add the results to a record file.

``FILE --until 100000`` runs schedules until the file has that many for the present core. A run that
was stopped or killed continues where it ended. ``--merge OTHER`` first adds the record of another
machine, which must have used other seeds.
"""

import argparse
import signal
import sys
import threading
import time
from pathlib import Path

from raft.testing.sim.runner import (
    SEEDS_A_TASK,
    Summary,
    positive,
    report_missed_markers,
    run_parts,
)
from tests.tools.records import files, schedules


def main(arguments: list[str] | None = None) -> int:
    """Run the command line. The exit status is 0 if the record has no failed schedule."""
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("record", type=Path, metavar="FILE", help="the record file")
    add("--until", type=positive, metavar="SCHEDULES", help="how many the file is to have")
    add("--start", type=positive, help="the first seed (default: the one after the last)")
    add("--jobs", type=positive, default=1, help="processes (default 1)")
    add("--seconds", type=float, help="stop after this time (default: never)")
    add("--merge", type=Path, action="append", default=[], metavar="OTHER", help="add this file")
    add("--require-markers", action="store_true", help="fail if a marker was reached too seldom")
    options = parser.parse_args(arguments)
    if options.until is None and not options.merge:
        parser.error("a record needs --until, how many schedules the file is to have, or --merge")
    try:
        return _record(options)
    except files.RecordRefused as refused:
        parser.error(str(refused))


def _record(options: argparse.Namespace) -> int:
    """Add to a file of what was run."""
    if options.merge:
        schedules.merge_files(options.record, options.merge)
        if options.until is None:
            return 0
    with files.held(options.record, schedules.KIND) as file:
        recorder = schedules.Recorder(file)
        began = time.monotonic()
        summary = _go_on(options, recorder)
        if summary.schedules:
            recorder.save()
            sys.stdout.write(summary.text(time.monotonic() - began) + "\n")
        sys.stdout.write(
            f"{options.record}: {recorder.schedules:,} schedules of core {recorder.core},"
            f" {len(recorder.violations)} failed\n"
        )
        for violation in recorder.violations:
            sys.stdout.write(
                f"failed ({violation['rule']}): python -m raft.testing.sim --seed"
                f" {violation['seed']}\n"
            )
        void = options.require_markers and report_missed_markers(
            recorder.counts, recorder.schedules
        )
        enough = recorder.schedules >= options.until or options.seconds is not None
        return 0 if enough and not void and not recorder.violations else 1


def _go_on(options: argparse.Namespace, recorder: schedules.Recorder) -> Summary:
    """Run what is missing, for as long as there is time and nobody interrupts."""
    summary, stop = Summary(), threading.Event()
    deadline_s = float("inf") if options.seconds is None else time.monotonic() + options.seconds
    seeds = schedules.fresh_seeds(schedules.seeds_of(recorder.parts), options.start)
    ranges = schedules.chunks(seeds, max(options.until - recorder.schedules, 0), SEEDS_A_TASK)
    in_time = (part for part in ranges if time.monotonic() < deadline_s and not stop.is_set())
    before = {
        number: signal.signal(number, lambda *_: stop.set())
        for number in (signal.SIGINT, signal.SIGTERM)
    }
    sys.stdout.write(
        f"{options.record}: {recorder.schedules:,} schedules of core {recorder.core} are recorded\n"
    )
    sys.stdout.flush()
    try:
        for part, done in run_parts(in_time, jobs=options.jobs):
            recorder.add(part, done)
            summary.merge(done)
            if stop.is_set():
                break
        if stop.is_set():
            sys.stdout.write("stopped\n")
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
    return summary
