"""Loading and validation of settings, with all errors reported together."""

import re
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from service.errors import SettingsInvalid
from service.settings.node_name import default_name
from service.settings.rules import constraint_errors, derive, member_errors
from service.settings.sources import RawValue, collect, truncated_repr
from service.settings.table import SETTINGS, Settings
from service.settings.values import convert, format_value

_KEY_MATERIAL = re.compile("AGE-SECRET-KEY-|-----BEGIN |LS0tLS1CRUdJTi")
"""The start of an age key, a PEM file, or a PEM file in Base64, as in a Kubernetes Secret."""
_BY_NAME = {row.name: row for row in SETTINGS}
_SECRETS = {row.name: row.secret for row in SETTINGS}


class LoadedSettings(NamedTuple):
    """Settings along with where each value came from.

    :ivar origins: maps each explicitly configured setting to its flag, environment variable, or
        file.
    """

    settings: Settings
    origins: Mapping[str, str]


def load(
    environ: Mapping[str, str], flags: Mapping[str, str] | None = None, file: Path | None = None
) -> Settings:
    """Load the settings. Flags override the environment, which overrides the file.

    :param environ: the process environment. Unknown ``KVORUM_*`` variables are an error.
    :param flags: command-line values, keyed by setting name.
    :param file: an optional TOML settings file.
    :raises SettingsInvalid: with a list of all invalid settings.
    """
    return load_with_origins(environ, flags, file).settings


def load_with_origins(
    environ: Mapping[str, str], flags: Mapping[str, str] | None = None, file: Path | None = None
) -> LoadedSettings:
    """Read the settings, and return them with the source of each value; see :func:`load`."""
    problems: list[str] = []
    raw_values = collect(_SECRETS, environ, flags or {}, file, problems)
    values: dict[str, Any] = {}
    for name, (raw, origin) in raw_values.items():
        setting = _BY_NAME[name]
        if setting.kind is Path and isinstance(raw, str) and _KEY_MATERIAL.search(raw):
            problems.append(f"{name}: {origin} must have the path of a file, not its contents")
            continue
        try:
            values[name] = convert(setting, raw)
        except ValueError as error:
            displayed = "the value" if setting.secret else truncated_repr(raw)
            detail = "" if setting.secret or not str(error) else f": {error}"
            problems.append(
                f"{name}: {displayed} (from {origin}) is invalid{detail}; allowed:"
                f" {setting.allowed}"
            )
    settings = Settings(**values)
    if not settings.name:
        settings = replace(settings, name=default_name(settings.data_dir))
    conflicts = member_errors(settings)
    if not (problems or conflicts):
        settings = derive(settings)
        conflicts = constraint_errors(settings)
    if problems or conflicts:
        raise SettingsInvalid(
            (*problems, *(_mention_file(problem, raw_values, file) for problem in conflicts))
        )
    return LoadedSettings(settings, {name: origin for name, (_, origin) in raw_values.items()})


def _mention_file(problem: str, raw_values: Mapping[str, RawValue], file: Path | None) -> str:
    """Append a note to an error message listing which of its settings came from ``file``."""
    from_file = [
        name
        for name in dict.fromkeys(re.findall(r"[a-z_]+", problem))
        if name in raw_values and raw_values[name].origin == str(file)
    ]
    return f"{problem} ({', '.join(from_file)} from {file})" if from_file else problem


def to_environ(settings: Settings) -> dict[str, str]:
    """Encode settings, including secrets, as environment variables that :func:`load` accepts."""
    pairs = (
        (setting.variable, format_value(getattr(settings, setting.name))) for setting in SETTINGS
    )
    return {variable: text for variable, text in pairs if text}
