"""Real instances on which a change can be tried. A change names the fault that it causes.

One process plays the service manager: it forks the instances, and starts them again when they end.
Each instance notes what it sees in a journal, so no check has to believe the cluster.
"""

import gc
import logging
import os
import select
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import kvorum

WORKERS = "a-workers"
"""How the name of the instance with four processes begins. Only the last one has faults."""
BAKE_SECONDS = 3
LATE_SECONDS = BAKE_SECONDS - 0.5

PROGRAM = f"""
echo "$SLOT $$ runs $APP_NUMBER" >> journal; : > "users/$APP_NUMBER.$SLOT"
case $APP_FAULT in
    crash) exit 1 ;;
    crash-loop) kill -9 $PPID; exit 1 ;;
    late) sleep {LATE_SECONDS - 0.5}; : > "late.$APP_NUMBER" ;;
esac
exec sleep 3600
"""
CHECK = """
case $APP_FAULT in
    unhealthy) exit 1 ;;
    late) ! [ -e "late.$APP_NUMBER" ] ;;
    hang) exec sleep 60 ;;
    fleet) set -- "users/$APP_NUMBER".*; [ $# -le "$USERS_MAX" ] ;;
esac
"""


class Event(NamedTuple):
    """A line of the journal.

    :param slot: the name of the instance, a dot, and the number of the worker.
    :param what: ``sees`` in the model, ``runs`` at a start, or ``changes`` in the callback.
    :param number: the value of the key ``number``, which is another one in each change.
    """

    slot: str
    pid: int
    what: str
    number: int

    @property
    def name(self) -> str:
        """The name of the instance."""
        return self.slot.partition(".")[0]


def _slots(prefix: str, size: int) -> list[str]:
    """A name takes part in one rollout at a time, so each prefix has its own names."""
    host = prefix.rstrip("/")
    workers = [f"{WORKERS}@{host}.{number}" for number in range(4)]
    return workers + [f"web-{number}@{host}.3" for number in range(1, size)]


class Fleet:
    """The handle of a service manager; see :func:`started`."""

    def __init__(self, manager: subprocess.Popen[bytes], directory: Path, slots: list[str]) -> None:
        self._manager, self._journal = manager, directory / "journal"
        self.slots = slots
        self.names = sorted({slot.partition(".")[0] for slot in self.slots})

    def tell(self, verb: str, *names: str) -> None:
        """Give an order for some instances.

        :param verb: ``stop`` for SIGTERM, ``leave`` for no restart after an end, or ``start``.
        """
        assert self._manager.stdin is not None
        self._manager.stdin.write(f"{verb} {' '.join(names)}\n".encode())

    def events(self) -> list[Event]:
        """All that the instances have noted so far."""
        lines = map(str.split, self._journal.read_text().split("\n")[:-1])
        return [Event(slot, int(pid), what, int(number)) for slot, pid, what, number in lines]

    def all_run(self, number: int) -> bool:
        """Whether a change is in force in each process."""
        last = {one.slot: one.number for one in self.events() if one.what != "sees"}
        return last == dict.fromkeys(self.slots, number)


@contextmanager
def started(
    directory: Path, prefix: str, size: int, style: str, environ: Mapping[str, str]
) -> Iterator[Fleet]:
    """Start instances. Their output goes to ``<directory>/log``.

    :param style: ``library`` for live settings; ``workers`` for the same, but :data:`WORKERS`
        reports so often that it is chosen first; ``exec`` for ``kvorum exec`` in the others.
    :param environ: has the addresses and the token.
    """
    (directory / "users").mkdir(parents=True)
    (directory / "journal").touch()
    command = [sys.executable, "-P", __file__, prefix, str(size), style]
    more = {"PATH": os.environ["PATH"], "KVORUM_COPY_DIR": str(directory / "copies")}
    with (
        (directory / "log").open("wb") as log,
        subprocess.Popen(
            command, 0, stdin=subprocess.PIPE, stderr=log, cwd=directory, env={**environ, **more}
        ) as manager,
    ):
        yield Fleet(manager, directory, _slots(prefix, size))


def _follow(slot: str, prefix: str, users_max: int, report_seconds: float) -> None:
    """Be an application with live settings, until SIGTERM."""
    name, suffers = slot.partition(".")[0], slot.endswith(".3")
    applied = "", 0, 0.0

    def note(what: str, number: int) -> None:
        with Path("journal").open("a") as journal:
            journal.write(f"{slot} {os.getpid()} {what} {number}\n")

    @dataclass(frozen=True)
    class App:
        number: int
        twin: int
        fault: str

        def __post_init__(self) -> None:
            note("sees", self.number)
            if suffers and self.fault == "model":
                raise ValueError("the model refuses this")

    def change(_old: App, new: App) -> None:
        nonlocal applied
        if suffers and new.fault == "callback":
            raise RuntimeError("no pool")
        note("changes", new.number)
        applied = new.fault if suffers else "", new.number, time.monotonic()
        if suffers and new.fault == "fleet":
            Path(f"users/{new.number}.{slot}").touch()
        if suffers and new.fault == "crash":
            os.kill(os.getpid(), signal.SIGKILL)

    def healthy() -> bool:
        fault, number, since = applied
        while fault == "hang" and applied[1] == number:
            time.sleep(0.2)
        if fault == "crash-loop":  # it has already reported that it runs the change
            os._exit(1)
        if fault == "fleet":  # like a database that has too few connections for everybody
            return len(list(Path("users").glob(f"{number}.*"))) <= users_max
        is_late = fault == "late" and time.monotonic() >= since + LATE_SECONDS
        return not (fault == "unhealthy" or is_late)

    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    logging.basicConfig(level=logging.INFO, format=f"%(asctime)s {slot} %(message)s")
    timings = kvorum.Timings(start_without_copy_seconds=60, report_seconds=report_seconds)
    with kvorum.settings(App, prefix, name=name, healthy=healthy, timings=timings) as settings:
        settings.on_change(change)
        note("runs", settings.current.number)
        signal.sigwait({signal.SIGTERM})


def _fork(slot: str, prefix: str, size: int, style: str) -> int:
    if pid := os.fork():
        return pid
    name = slot.partition(".")[0]
    try:
        if style == "exec" and not name.startswith(WORKERS):
            os.environ.update(SLOT=slot, USERS_MAX=str(size // 2))
            options = f"--prefix={prefix} --name={name} --env-prefix=APP_ --restart-delay=0"
            arguments = [*options.split(), "--start-period=1", "--check", CHECK, "--"]
            program = Path(sys.executable).with_name("kvorum")
            os.execv(program, [program, "exec", *arguments, "sh", "-c", PROGRAM])
        is_eager = style == "workers" and name.startswith(WORKERS)
        _follow(slot, prefix, size // 2, 0.5 if is_eager else kvorum.Timings().report_seconds)
    except BaseException:  # noqa: BLE001 - a child must never return into the manager's loop
        traceback.print_exc()
    os._exit(0)


def _manage(prefix: str, size: int, style: str) -> None:
    """Keep the instances running, and follow the orders on the standard input until it ends."""
    _ = kvorum.settings  # import it once for all
    gc.freeze()
    running: dict[str, int] = {}
    left: set[str] = set()
    with open(0, "rb", buffering=0) as orders:
        while True:
            running = {slot: pid for slot, pid in running.items() if not _has_ended(pid)}
            for slot in _slots(prefix, size):
                if slot not in running and slot.partition(".")[0] not in left:
                    running[slot] = _fork(slot, prefix, size, style)
            if not select.select([orders], [], [], 0.2)[0]:
                continue
            verb, *names = orders.readline().decode().split() or ["end"]
            left = left - set(names) if verb == "start" else left | set(names)
            for slot, pid in running.items():
                if verb == "end" or (verb == "stop" and slot.partition(".")[0] in names):
                    os.kill(pid, signal.SIGTERM)
            if verb == "end":
                break
    for pid in running.values():
        os.waitpid(pid, 0)


def _has_ended(pid: int) -> bool:
    return os.waitpid(pid, os.WNOHANG)[0] != 0


if __name__ == "__main__":
    _manage(sys.argv[1], int(sys.argv[2]), sys.argv[3])
