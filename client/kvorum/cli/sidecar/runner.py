"""Connects the program to the cluster, with the watcher that live settings and ``exec`` use."""

import signal
import threading
import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from kvorum import Client, Timings
from kvorum.addresses import Address
from kvorum.cli.console import say
from kvorum.cli.programs.checks import health_check
from kvorum.cli.programs.restarts import RESTART_DELAY_SECONDS, restart_pauses
from kvorum.cli.sidecar.consul_api import ConsulApi
from kvorum.cli.sidecar.files import Directory, files_of
from kvorum.cli.sidecar.program import Program, Version
from kvorum.cli.sidecar.served_keys import ServedKeys
from kvorum.cli.sidecar.shell import Shell
from kvorum.formats.values import Keys
from kvorum.live.application import Application
from kvorum.live.disk_cache import default_directory
from kvorum.live.identity import Identity
from kvorum.live.lifecycle.ends import STOPPED
from kvorum.live.lifecycle.threads import in_background
from kvorum.live.prefixes import Prefixes, UnmergedPrefixes
from kvorum.live.report_fields import Report
from kvorum.live.watcher import SettingsWatcher


@dataclass(frozen=True)
class Options:
    """The options of ``kvorum sidecar``. Its help describes them."""

    prefixes: tuple[str, ...]
    allow_empty: tuple[str, ...]
    dir: Path | None
    render: tuple[str, ...]
    mode: int
    listen: Address | None
    validate: str | None
    reload: str | None
    restart: str | None
    check: str | None
    timeout: float
    start_period: float
    name: str | None
    group: str | None


class Sidecar(Application[Version]):
    """Follows the keys for one program, and reports for it.

    :raises ValueError: when an option can't be used.
    """

    def __init__(self, client: Client, options: Options) -> None:
        self._options = options
        self._prefixes = Prefixes(options.prefixes, options.allow_empty)
        self._lock = threading.RLock()
        self._has_left = False
        self._previous: Version | None = None
        timings = Timings(
            copy_seconds=0,  # an older copy would take a change away from the running program
            start_period_seconds=options.start_period,
            callback_seconds=Timings().callback_seconds + 2 * options.timeout,
        )
        shell = Shell(options.timeout)
        served = ServedKeys(self._prefixes.names)
        check = None if options.check is None else health_check(options.check, shell, timings)
        self.healthy = check
        self.model = (f"kvorum sidecar {options.dir or options.listen}", "")
        self._restarts = bool(options.restart and not options.reload)
        self._watcher = SettingsWatcher(
            client,
            UnmergedPrefixes(options.prefixes, allow_empty=False),
            self,
            Identity(options.name, "sidecar", label=options.group, restarts=self._restarts),
            timings=timings,
        )
        served.on_fetch = self._watcher.report_now
        node = client._node  # noqa: SLF001 - forwarding is no part of the public client
        if f"http://{options.listen}" in node.urls:
            raise ValueError(f"--listen {options.listen} is the cluster's address; set --http-addr")
        self._api = options.listen and ConsulApi(options.listen, served, node)
        files = Directory(options.dir, options.mode) if options.dir else None
        note = (options.dir or default_directory()) / f".sidecar{options.listen or ''}.loaded"
        self._program = Program(files, served, shell, options.reload, options.restart, check, note)

    def run(self) -> None:
        """Serve the program until a signal raises an exception. Then remove a candidate, because no
        withdrawal could reach the program any more.
        """
        watcher = self._watcher
        signal.signal(signal.SIGUSR1, self._leave)
        with self._lock:
            self._program.resume(watcher.start(), self._listen)
        try:
            say(f"kvorum: serving revision {watcher.index} of {self._prefixes}")
            while True:
                time.sleep(1)  # a signal to another thread does not end this wait
        finally:
            watcher.close()
            self._lock.acquire()  # for good: a change under way ends, and no other one begins
            if watcher.rollout and not self._has_left:
                self._program.go_back(watcher.stored)

    def _listen(self) -> None:
        if self._api:
            in_background("kvorum-api", self._api.serve_forever, None)

    def _leave(self, *_signal: object) -> None:
        self._has_left = True
        self._watcher.leave(STOPPED, wait=True)

    def parse(self, keys: Keys) -> Version:
        """Prepare and validate the files for these keys."""
        options = self._options
        program = self._program
        merged = self._prefixes.merge(keys)
        files = files_of(merged, options.render) if program.directory else {}
        if program.directory:
            validate = partial(program.shell.run, "--validate", options.validate)
            with self._lock:
                program.directory.prepare(files, validate)
        return Version(files, keys if options.listen else {})

    def apply(self, old: Version, new: Version) -> None:
        """Make the program load a new version."""
        watcher = self._watcher
        # A withdrawal looks like a change after the write, or if other keys have changed meanwhile.
        if watcher.source != "trial" and (watcher.rollout or new == self._previous):
            self.restore(old, new)
            return
        with self._lock:
            self._program.change(old, new, prove=watcher.is_first_instance)
            self._previous = old

    def restore(self, _left: Version, stored: Version) -> None:
        """Make the program load the stored version again."""
        with self._lock:
            self._program.go_back(stored)
            self._previous = None

    undo = restore

    def pauses(self) -> list[float] | None:
        """Spread the restarts of the instances. A reload needs no pause."""
        return restart_pauses(RESTART_DELAY_SECONDS) if self._restarts else None

    def amend(self, report: Report) -> None:
        """Report only what the program has fetched."""
        self._program.served.amend(report, has_files=bool(self._options.dir))
