"""Support for reloading settings while a node is running.

Each process has one :class:`ReloadableSettings`, which holds an immutable
:class:`~service.settings.Settings` object. A reload swaps in a new object, so an operation that
reads it once never sees a mix of old and new values.

The agent performs the reload (see :mod:`service.agent.reloading`) and sends the new values to the
web workers and the supervisor.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Self

from service.errors import SettingsInvalid
from service.process import logs
from service.settings import SETTINGS, Settings, format_value, load
from service.settings.sources import CLIENT_VARIABLES, PREFIX

SOURCES_VARIABLE = "_KVORUM_SOURCES"
"""Environment variable that passes the :class:`Sources` from the supervisor to the agent."""
REPORT_VARIABLE = "_KVORUM_REPORT_FD"
"""Environment variable holding the file descriptor of the agent-to-supervisor settings pipe."""
WORKER_VARIABLE = "_KVORUM_WORKER"
"""Environment variable holding a web worker's number, starting at 1."""

Plain = str | int | float | bool

RELOADABLE = tuple(row for row in SETTINGS if row.reloadable)


@dataclass(frozen=True, slots=True)
class Sources:
    """Where a node's settings come from.

    Flags and environment variables are fixed at startup, while files are reread on every reload.

    :param flags: command-line values, keyed by setting name.
    :param environ: the ``KVORUM_*`` environment variables.
    :param file: the settings file, if any.
    """

    flags: Mapping[str, str]
    environ: Mapping[str, str] = field(repr=False)
    file: Path | None = None

    def read(self) -> Settings:
        """Load the settings, rereading the settings file and any secret files.

        :raises SettingsInvalid: with a list of all invalid settings.
        """
        return load(self.environ, self.flags, self.file)

    def to_environ(self) -> dict[str, str]:
        """Encode the sources for :meth:`from_environ`. The result may contain secrets."""
        payload = {
            "flags": dict(self.flags),
            "environ": settings_variables(self.environ),
            "file": str(self.file.absolute()) if self.file else None,
        }
        return {SOURCES_VARIABLE: json.dumps(payload)}

    @classmethod
    def from_environ(cls, environ: Mapping[str, str]) -> Self:
        """Decode the sources passed by the supervisor, falling back to ``environ`` itself."""
        text = environ.get(SOURCES_VARIABLE)
        if text is None:
            return cls({}, settings_variables(environ))
        payload = json.loads(text)
        return cls(
            payload["flags"], payload["environ"], Path(payload["file"]) if payload["file"] else None
        )


def settings_variables(environ: Mapping[str, str]) -> dict[str, str]:
    """Return only the environment variables that configure the server."""
    return {
        name: value
        for name, value in environ.items()
        if name.startswith(PREFIX) and name not in CLIENT_VARIABLES
    }


class ReloadableSettings:
    """Holder for this process's current settings. Not thread-safe.

    :ivar current: the current settings. Read this only once per operation.
    :ivar version: the number of times that the settings have changed.
    """

    def __init__(self, settings: Settings) -> None:
        self.current = settings
        self.version = 0

    def swap(self, settings: Settings) -> None:
        """Replace the current settings and apply the new log level."""
        previous, self.current = self.current, settings
        if previous != settings:
            self.version += 1
        if previous.log_level != settings.log_level:
            logs.set_level(settings.log_level)

    def update(self, values: Mapping[str, Plain]) -> None:
        """Apply the :func:`reloadable_values` that the agent sent after a reload."""
        self.swap(replace(self.current, **values))  # type: ignore[arg-type]  # each came from a field of that name


def reloadable_values(settings: Settings) -> dict[str, Plain]:
    """Return the values that the agent broadcasts after a reload. None of them are secret."""
    return {setting.name: getattr(settings, setting.name) for setting in RELOADABLE}


def changes(old: Settings, new: Settings) -> tuple[str, ...]:
    """Describe each changed setting as ``name: old -> new``.

    :raises SettingsInvalid: if any of the changes require a restart.
    """
    changed = [
        setting for setting in SETTINGS if getattr(old, setting.name) != getattr(new, setting.name)
    ]
    problems = tuple(
        f"{setting.name}: can't"
        f" change{'' if setting.secret else _transition(old, new, setting.name, ' from ', ' to ')}"
        " without a restart"
        for setting in changed
        if not setting.reloadable
    )
    if problems:
        raise SettingsInvalid(problems)
    return tuple(
        f"{setting.name}:{_transition(old, new, setting.name, ' ', ' -> ')}" for setting in changed
    )


def _transition(old: Settings, new: Settings, name: str, prefix: str, separator: str) -> str:
    before, after = (format_value(getattr(settings, name)) or "nothing" for settings in (old, new))
    return f"{prefix}{before}{separator}{after}"
