"""Connects the program to the cluster, with the watcher that live settings and ``exec`` use."""

import signal
import threading
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from kvorum import Client, Timings
from kvorum.cli.console import say
from kvorum.cli.programs.checks import health_check
from kvorum.cli.programs.exec_command import RESTART_DELAY_SECONDS, restart_pauses
from kvorum.cli.sidecar.files import Directory, files_of
from kvorum.cli.sidecar.program import Program, Version
from kvorum.cli.sidecar.shell import Shell
from kvorum.formats.values import Keys
from kvorum.live.identity import Identity
from kvorum.live.prefixes import Prefixes
from kvorum.live.watcher import SettingsWatcher


@dataclass(frozen=True)
class Options:
    """The options of ``kvorum sidecar``. Its help describes them."""

    prefixes: tuple[str, ...]
    allow_empty: tuple[str, ...]
    dir: Path
    render: tuple[str, ...]
    mode: int
    validate: str | None
    reload: str | None
    restart: str | None
    check: str | None
    timeout: float
    start_period: float
    name: str | None
    group: str | None


class Follower:
    """Follows the keys for one program, and reports for it.

    :raises ValueError: when an option can't be used.
    """

    def __init__(self, client: Client, options: Options) -> None:
        self._options, self._prefixes = options, Prefixes(options.prefixes, options.allow_empty)
        self._lock, self._has_left = threading.RLock(), False
        self._previous: Version | None = None
        timings = Timings(
            copy_seconds=0,  # an older copy would take a change away from the running program
            start_period_seconds=options.start_period,
            callback_seconds=Timings().callback_seconds + 2 * options.timeout,
        )
        shell = Shell(options.timeout)
        check = None if options.check is None else health_check(options.check, shell, timings)
        restarts = bool(options.restart and not options.reload)
        self._watcher = SettingsWatcher(
            client,
            options.prefixes,
            identity=Identity(options.name, "sidecar", label=options.group, restarts=restarts),
            allow_empty=options.allow_empty,
            parse=self._prepare,
            apply=self._apply,
            undo=self._go_back,
            restore=self._go_back,
            healthy=check,
            settle=partial(restart_pauses, RESTART_DELAY_SECONDS) if restarts else None,
            model=(f"kvorum sidecar {options.dir}", ""),
            timings=timings,
        )
        files = Directory(options.dir, options.mode)
        note = options.dir / ".sidecar.loaded"
        self._program = Program(files, shell, options.reload, options.restart, check, note)

    def run(self) -> None:
        """Serve the program until a signal raises an exception. Then remove a candidate, because no
        withdrawal could reach the program any more.
        """
        watcher = self._watcher
        signal.signal(signal.SIGUSR1, self._leave)
        with self._lock:
            self._program.resume(watcher.start())
        try:
            say(f"kvorum: serving revision {watcher.index} of {self._prefixes}")
            while True:
                threading.Event().wait(1)  # a signal to another thread does not end this wait
        finally:
            watcher.close()
            self._lock.acquire()  # for good: a change under way ends, and no other one begins
            if watcher.rollout and not self._has_left:
                self._program.go_back(watcher.stored)

    def _leave(self, *_signal: object) -> None:
        self._has_left = True
        self._watcher.leave("")

    def _prepare(self, keys: Keys) -> Version:
        options, program = self._options, self._program
        files = files_of(keys, options.render) if program.directory else {}
        if program.directory:
            validate = partial(program.shell.run, "--validate", options.validate)
            with self._lock:
                program.directory.prepare(files, validate)
        return Version(files)

    def _apply(self, old: Version, new: Version) -> None:
        watcher = self._watcher
        # A withdrawal looks like a change after the write, or if other keys have changed meanwhile.
        if watcher.source != "trial" and (watcher.rollout or new == self._previous):
            self._go_back(old, new)
            return
        with self._lock:
            self._program.change(old, new, prove=watcher.is_first_instance)
            self._previous = old

    def _go_back(self, _left: Version, stored: Version) -> None:
        with self._lock:
            self._program.go_back(stored)
            self._previous = None
