"""Simulate a crash at every system call that changes a node's files, and verify recovery.

The tool runs a workload (:mod:`tests.tools.crashes.plan`) against real storage as a leader, a
follower, and a snapshot receiver. It records the system calls
(:mod:`tests.tools.crashes.recording`) and builds disk images from them
(:mod:`tests.tools.crashes.images`).

A node started from an image must match the state after either the last acknowledged operation or
the interrupted one. After a power loss, the state machine may fall back as far as its last
checkpoint, provided that the log has the missing entries.

The command fails if any image fails verification or if any kind of crash went untested.
"""

import argparse
import random
import secrets
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from raft.core.model import Boundary, Entry
from raft.runtime.recovery import recover
from raft.storage.snapshots import FileSnapshots
from raft.storage.sqlite import SqliteLog
from tests.tools.crashes.images import (
    CLASSES,
    POWER,
    POWER_VARIANTS,
    CrashPoint,
    Image,
    choose,
    images,
    places,
)
from tests.tools.crashes.plan import ROLES, Operation, Plan, State, after, plan
from tests.tools.crashes.recording import Event, Marked, NoRecorder, build, record
from tests.tools.crashes.script import Subject, load_subject

CELLS = "tests.tools.crashes.cells:CellsSubject"


class CrashFailed(Exception):
    """A node recovered incorrectly. The message describes the crash point and the mismatch."""


@dataclass(frozen=True, slots=True)
class Recording:
    """A recorded workload. ``states[n]`` is the expected state after n acknowledgments."""

    role: str
    seed: int
    subject: Subject
    events: list[Event]
    complaint: str
    operations: tuple[Operation, ...]
    states: list[State]
    fingerprints: list[str]
    terms: list[int]


def record_script(
    library: Path,
    workspace: Path,
    role: str,
    *,
    seed: int = 1,
    subject: str = CELLS,
    mutant: str = "",
    fail_sync: int = 0,
) -> Recording:
    """Run a role's workload under the recorder.

    :param subject: the state machine (see :func:`tests.tools.crashes.script.load_subject`).
    :param mutant: the bug to inject.
    :param fail_sync: the 1-based number of the sync that fails and ends the workload, or 0 for
        none.
    """
    directory = workspace / f"{role}-live"
    directory.mkdir()
    command = [
        sys.executable,
        "-m",
        "tests.tools.crashes.script",
        subject,
        role,
        str(seed),
        str(directory),
        mutant,
    ]
    events, complaint = record(library, command, directory, fail_sync=fail_sync)
    shutil.rmtree(directory)
    loaded = load_subject(subject)
    chosen = plan(role, seed, loaded.command)
    marks = [int(event.text) for event in events if isinstance(event, Marked)]
    if len(marks) != len(chosen.operations) and not fail_sync:
        raise CrashFailed(
            f"{role}: {len(marks)} of {len(chosen.operations)} operations were acknowledged"
        )
    states = [State()]
    for operation, proven in zip(chosen.operations, marks, strict=False):
        states.append(after(states[-1], operation, proven))
    # The operation in progress when the disk failed may have taken effect.
    if len(marks) < len(chosen.operations):
        states.append(after(states[-1], chosen.operations[len(marks)], states[-1].applied))
    fingerprints = _fingerprints(loaded, chosen, workspace / f"{role}-reference")
    terms = [0, *(entry.term for entry in chosen.committed)]
    return Recording(
        role, seed, loaded, events, complaint, chosen.operations, states, fingerprints, terms
    )


def _fingerprints(subject: Subject, chosen: Plan, directory: Path) -> list[str]:
    """Compute the expected state fingerprint at each index, using a run without crashes."""
    directory.mkdir()
    machine = subject.open(directory)
    found = [subject.fingerprint(machine)]
    for entry in chosen.committed:
        machine.apply([(entry.index, entry.term, entry.data)])
        found.append(subject.fingerprint(machine))
    machine.close()
    shutil.rmtree(directory)
    return found


def check(recording: Recording, image: Image, directory: Path) -> None:
    """Start a node from an image and compare its data with what was acknowledged.

    :param directory: an empty directory to write the image to.
    :raises CrashFailed: if the data differs.
    """
    _materialise(image, directory)
    try:
        problem = _problem(recording, image, directory)
    except Exception as error:  # noqa: BLE001 - any exception is a startup failure
        problem = f"it does not start: {error}"
    if problem is not None:
        raise CrashFailed(f"{_told(recording, image)}: {problem}")


class _Found:
    """The state that a node recovered at startup."""

    def __init__(self, subject: Subject, directory: Path) -> None:
        log = SqliteLog(directory)
        try:
            snapshots = FileSnapshots(directory / "snapshots")
            machine = subject.open(directory)
            try:
                recovered = recover(
                    log_store=log, stable_store=log, snapshot_store=snapshots, machine=machine
                )
                self.boundary, self.entries = recovered.log
                self.hard_state = recovered.hard_state
                self.applied, self.applied_term = machine.applied()
                self.fingerprint = subject.fingerprint(machine)
            finally:
                machine.close()
            self.snapshot = _newest(snapshots)
            self.records = {name: log.get(name) for name in ("identity", "cluster")}
        finally:
            log.close()


def _newest(snapshots: FileSnapshots) -> tuple[int, int]:
    source = snapshots.latest()
    if source is None:
        return 0, 0
    source.close()
    return source.boundary.index, source.boundary.term


def _problem(recording: Recording, image: Image, directory: Path) -> str | None:
    found = _Found(recording.subject, directory)
    allowed = recording.states[image.marks : image.marks + 2]
    snapshots = {state.snapshot for state in allowed}
    # Check the snapshot separately: a crash can leave it stored but not yet installed.
    if found.snapshot not in snapshots:
        return f"the newest snapshot is {found.snapshot}, not one of {sorted(snapshots)}"
    differences = [
        _difference(found, state, recording, lags=image.place.kind == POWER) for state in allowed
    ]
    if None in differences:
        return None
    return " and ".join(
        f"not as after {image.marks + number}: {text}" for number, text in enumerate(differences)
    )


def _difference(found: _Found, state: State, recording: Recording, *, lags: bool) -> str | None:
    """Describe how the recovered state differs from the expected one, or return None."""
    held: tuple[tuple[str, object, object], ...] = (
        (
            "the boundary",
            (found.boundary.index, found.boundary.term),
            (state.boundary.index, state.boundary.term),
        ),
        ("term and vote", found.hard_state, state.hard_state),
        (
            "the records",
            {name: value for name, value in found.records.items() if value is not None},
            dict(state.records),
        ),
        ("the configuration", found.boundary.configuration, state.boundary.configuration),
    )
    for what, is_now, due in held:
        if is_now != due:
            return f"{what}: {is_now!r} instead of {due!r}"
    if found.entries != state.entries:
        return (
            f"the entries: {_summary(found.boundary, found.entries)} instead of"
            f" {_summary(state.boundary, state.entries)}"
        )
    low = state.durable if lags else state.applied
    if not low <= found.applied <= state.applied:
        return f"the state shows index {found.applied} instead of {low} to {state.applied}"
    if found.applied < found.boundary.index:
        return f"the state shows index {found.applied}, the log begins after {found.boundary.index}"
    if (
        found.applied_term != recording.terms[found.applied]
        or found.fingerprint != recording.fingerprints[found.applied]
    ):
        return f"the state at index {found.applied} is not what the entries make of it"
    return None


def _summary(boundary: Boundary, entries: tuple[Entry, ...]) -> str:
    return (
        f"{boundary.index + 1} to {boundary.index + len(entries)} of terms"
        f" {sorted({entry.term for entry in entries})}"
    )


def _told(recording: Recording, image: Image) -> str:
    kind, event, detail = image.place
    what = (
        POWER_VARIANTS[detail]
        if kind == POWER
        else f"{detail} bytes"
        if detail
        else "between two calls"
    )
    return (
        f"{recording.role}, seed {recording.seed}, {kind} ({what}) after {event} calls and"
        f" {image.marks} acknowledgements"
    )


def _materialise(image: Image, directory: Path) -> None:
    for path, content in sorted(image.files.items()):
        if content is None:
            (directory / path).mkdir(parents=True, exist_ok=True)
        else:
            (directory / path).parent.mkdir(parents=True, exist_ok=True)
            (directory / path).write_bytes(content)


@dataclass(slots=True)
class Summary:
    """Image counts by role and crash kind, along with any failures."""

    checked: Counter[tuple[str, str]] = field(default_factory=Counter)
    possible: Counter[tuple[str, str]] = field(default_factory=Counter)
    failures: list[str] = field(default_factory=list)


def places_inside(recording: Recording, kind: type[Operation]) -> dict[str, list[CrashPoint]]:
    """Return the crash points within one type of operation, for use with :func:`crash`."""
    done = [0]
    for event in recording.events:
        done.append(done[-1] + isinstance(event, Marked))
    inside = {
        number
        for number, operation in enumerate(recording.operations)
        if isinstance(operation, kind)
    }
    return {
        name: [place for place in found if done[place.event] in inside]
        for name, found in places(recording.events).items()
    }


def crash(
    recording: Recording,
    workspace: Path,
    summary: Summary,
    *,
    count: int,
    seed: int,
    failures_max: int,
    only: Sequence[str] = CLASSES,
    among: dict[str, list[CrashPoint]] | None = None,
) -> None:
    """Build and check a sample of crash images from one recording.

    :param failures_max: stop after this many failures.
    :param only: the crash kinds to include.
    :param among: the crash points to sample from. Defaults to all of them.
    """
    everywhere = places(recording.events) if among is None else among
    found = {kind: wanted if kind in only else [] for kind, wanted in everywhere.items()}
    for kind, wanted in found.items():
        summary.possible[recording.role, kind] += len(wanted)
    drawn = choose(found, count, random.Random(f"{recording.role}/{seed}"))
    for number, image in enumerate(images(recording.events, drawn, seed)):
        directory = workspace / f"image-{recording.role}-{number}"
        directory.mkdir()
        try:
            check(recording, image, directory)
        except CrashFailed as failure:
            summary.failures.append(str(failure))
        shutil.rmtree(directory)
        summary.checked[recording.role, image.place.kind] += 1
        if len(summary.failures) >= failures_max:
            return


def hunt(
    library: Path,
    workspace: Path,
    mutant: str,
    roles: Sequence[str],
    *,
    subject: str = CELLS,
    count: int = 0,
) -> str:
    """Inject a bug and check up to ``count`` images per role.

    :returns: the first failure, or an empty string if the bug went undetected.
    """
    for role in roles:
        recording = record_script(library, workspace, role, subject=subject, mutant=mutant)
        summary = Summary()
        crash(recording, workspace, summary, count=count, seed=1, failures_max=1)
        if summary.failures:
            return summary.failures[0]
    return ""


def workspace_directory() -> tempfile.TemporaryDirectory[str]:
    """Return a directory for images, in memory if possible, since disk behavior is simulated."""
    memory = Path("/dev/shm")
    return tempfile.TemporaryDirectory(prefix="crashes-", dir=memory if memory.is_dir() else None)


def _lines(summary: Summary) -> Iterator[str]:
    for role in ROLES:
        parts = [
            f"{kind} {summary.checked[role, kind]} of {summary.possible[role, kind]}"
            for kind in CLASSES
        ]
        yield f"{role:10}" + ", ".join(parts)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the CLI. The exit status is 2 if the recorder isn't available on this machine."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument(
        "--images",
        type=int,
        default=5_000,
        help="number of disk images to test, or 0 for all (default: %(default)s)",
    )
    parser.add_argument(
        "--seed",
        type=int,
        default=None,
        help="seed for the images and scripts (default: random)",
    )
    parser.add_argument(
        "--subject", default=CELLS, help="state machine to test (default: %(default)s)"
    )
    parser.add_argument(
        "--only",
        choices=CLASSES,
        action="append",
        help="test only this class of images (repeatable)",
    )
    options = parser.parse_args(arguments)
    seed = secrets.randbelow(1 << 32) if options.seed is None else options.seed
    only = tuple(options.only or CLASSES)
    began = time.monotonic()
    summary = Summary()
    with workspace_directory() as workspace:
        try:
            library = build(Path(workspace))
        except NoRecorder as error:
            sys.stdout.write(f"no crash images: {error}\n")
            return 2
        for number, role in enumerate(ROLES):
            share = (
                -(-(options.images - sum(summary.checked.values())) // (len(ROLES) - number))
                if options.images
                else 0
            )
            recording = record_script(
                library, Path(workspace), role, seed=seed, subject=options.subject
            )
            crash(
                recording,
                Path(workspace),
                summary,
                count=share,
                seed=seed,
                failures_max=20,
                only=only,
            )
    sys.stdout.write("\n".join(_lines(summary)) + "\n")
    for failure in summary.failures:
        sys.stdout.write(f"WRONG  {failure}\n")
    total = sum(summary.checked.values())
    sys.stdout.write(
        f"{total} crash images checked, {len(summary.failures)} wrong,"
        f" {time.monotonic() - began:.0f} s, seed {seed}\n"
    )
    empty = [kind for kind in only for role in ROLES if not summary.checked[role, kind]]
    return 1 if summary.failures or empty else 0
