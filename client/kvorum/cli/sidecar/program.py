"""Brings a version of the keys into force: shows it to the program, and reloads or restarts it."""

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from kvorum.cli.sidecar.files import Directory, digest
from kvorum.cli.sidecar.served_keys import ServedKeys
from kvorum.cli.sidecar.shell import Shell
from kvorum.formats.values import Keys
from kvorum.live.errors import Invalid

log = logging.getLogger("kvorum")


class Version(NamedTuple):
    """What the program sees at one time: its files, and the keys of Consul's API."""

    files: Keys
    keys: Keys


@dataclass
class Program:
    """The program beside the sidecar. Only one thread at a time may call its methods.

    :ivar note: a file that tells the next sidecar what the program has loaded, and how.
    :ivar was_restarted: whether the program was restarted to prove its latest change.
    """

    directory: Directory | None
    served: ServedKeys
    shell: Shell
    reload: str | None
    restart: str | None
    check: Callable[[], None] | None
    note: Path
    was_restarted: bool = False

    def show(self, version: Version) -> None:
        """Switch the files and the served keys, or raise :class:`Invalid`."""
        if self.directory:
            self.directory.switch(version.files)
        self.served.publish(version.keys)

    def resume(self, version: Version, listen: Callable[[], object]) -> None:
        """Show the first version. Make the program load it, if an earlier sidecar has left another.

        :param listen: starts Consul's API, which a restarted program needs.
        """
        loaded = digest(*version)
        with suppress(OSError):
            loaded, _, how = self.note.read_text(errors="replace").partition(" ")
            self.was_restarted = how == "restarted"
        self.served.publish(version.keys)
        listen()
        if loaded == digest(*version):
            self.show(version)
            self._finish(version)
        else:
            self.go_back(version)

    def change(self, old: Version, new: Version, *, prove: bool) -> None:
        """Make the program load ``new``. After :class:`Invalid`, call :meth:`go_back`.

        :param prove: also restart the program, because a reload can fail in silence.
        """
        is_down = self._needs_restart()
        self.was_restarted = False
        self._write_note("")
        self.show(new)
        try:
            self.shell.run("--reload", self.reload)
            is_down = False
        except Invalid:
            if not is_down:  # otherwise no change could repair a program that has crashed
                raise
        if self.restart and (prove or is_down or not self.reload):
            self.was_restarted = True
            self._write_note("")
            self.shell.run("--restart", self.restart)
        self._finish(new, old)

    def go_back(self, version: Version) -> None:
        """Return to stored keys. They stay even if a command fails, since nothing is safer."""
        self.was_restarted = self.was_restarted or not self.reload or self._needs_restart()
        self._write_note("")
        self.show(version)
        try:
            if self.restart and self.was_restarted:
                self.shell.run("--restart", self.restart)
            else:
                self.shell.run("--reload", self.reload)
        except Invalid as problem:
            log.warning("the program may not have loaded the stored keys: %s", problem)
        self.was_restarted = False
        self._finish(version)

    def _needs_restart(self) -> bool:
        """Whether the program is unhealthy, and can be restarted."""
        try:
            if self.restart and self.check:
                self.check()
        except Invalid:
            return True
        return False

    def _finish(self, loaded: Version, earlier: Version | None = None) -> None:
        if self.directory:  # with the earlier folder, the way back needs no free space
            self.directory.keep_only(loaded.files, (earlier or loaded).files)
        self._write_note(digest(*loaded))

    def _write_note(self, loaded: str) -> None:
        with suppress(OSError):  # a full disk must not prevent a withdrawal
            draft = self.note.with_suffix(".new")
            draft.write_text(f"{loaded} {'restarted' if self.was_restarted else 'reloaded'}")
            draft.replace(self.note)
