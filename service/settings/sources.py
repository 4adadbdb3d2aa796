"""Collection of raw setting values from flags, the environment, and a TOML file.

The values are validated in :mod:`service.settings.loading`.
"""

import re
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

PREFIX = "KVORUM_"
FILE_SUFFIX = "_FILE"
CONFIG_FILE = "KVORUM_CONFIG_FILE"
"""Environment variable holding the settings file's path."""
INVITATION = "KVORUM_INVITATION"
"""Environment variable holding an invitation. See :mod:`service.certificates.invitation`."""
# These variables configure the client library and CLI rather than the server.
_CLIENT_SUFFIXES = (
    "HTTP_ADDR HTTP_SSL HTTP_SSL_VERIFY HTTP_AUTH HTTP_TOKEN HTTP_TOKEN_FILE CACERT CAPATH"
    " CLIENT_CERT CLIENT_KEY TLS_SERVER_NAME COPY_DIR LOCK_TOKEN SETTINGS_FILE GROUP LOGIN"
)
CLIENT_VARIABLES = frozenset(
    {PREFIX + name for name in _CLIENT_SUFFIXES.split()} | {CONFIG_FILE, INVITATION}
)
# Kubernetes injects these variables for every Service whose name starts with "kvorum".
_KUBERNETES_SERVICE_VARIABLE = re.compile(
    r"\w+_(SERVICE_HOST=|SERVICE_PORT(_\w+)?=|PORT=(tcp|udp|sctp)://|PORT_\d+_(TCP|UDP|SCTP)\w*=)"
)
FILE_BYTES_MAX = 1024 * 1024
SHOWN_CHARACTERS_MAX = 200

Known = Mapping[str, bool]
"""Maps each setting name to whether it's a secret."""


class RawValue(NamedTuple):
    """The unparsed value of a setting, and the flag, variable or file that it came from."""

    value: object
    origin: str


def collect(
    known: Known,
    environ: Mapping[str, str],
    flags: Mapping[str, str],
    file: Path | None,
    problems: list[str],
) -> dict[str, RawValue]:
    """Collect explicitly set values. Flags override the environment, which overrides the file.

    :param problems: errors for unknown names and unreadable files are appended to this list.
    """
    return (
        _from_file(known, file, problems)
        | _from_environment(known, environ, problems)
        | _from_flags(known, flags, problems)
    )


def truncated_repr(raw: object) -> str:
    """Format a value for an error message. Long values are shortened."""
    try:
        text = repr(raw)
    except ValueError:  # Python refuses to print numbers with thousands of digits
        return "a number with thousands of digits"
    return text if len(text) <= SHOWN_CHARACTERS_MAX else text[:SHOWN_CHARACTERS_MAX] + "…"


def _from_flags(known: Known, flags: Mapping[str, str], problems: list[str]) -> dict[str, RawValue]:
    problems += [
        f"{name}: no such setting (from the command line)" for name in flags if name not in known
    ]
    return {
        name: RawValue(value, "--" + name.replace("_", "-"))
        for name, value in flags.items()
        if name in known
    }


def _from_environment(
    known: Known, environ: Mapping[str, str], problems: list[str]
) -> dict[str, RawValue]:
    values = {}
    for variable in sorted(environ):
        if not variable.startswith(PREFIX) or variable in CLIENT_VARIABLES or not environ[variable]:
            continue
        name = variable.removeprefix(PREFIX).lower()
        secret_name = name.removesuffix(FILE_SUFFIX.lower())
        if variable == PREFIX + name.upper() and name in known:
            values[name] = RawValue(environ[variable], variable)
        elif variable.endswith(FILE_SUFFIX) and secret_name in known and known[secret_name]:
            _read_secret(variable, secret_name, environ, values, problems)
        elif variable.endswith(FILE_SUFFIX) and secret_name in known:
            problems.append(
                f"{variable}: {secret_name} is not a secret, so it can't come from a file; use"
                f" {PREFIX}{secret_name.upper()}"
            )
        elif not _KUBERNETES_SERVICE_VARIABLE.match(f"{variable}={environ[variable]}"):
            problems.append(f"{variable}: no such setting; see docs/reference/configuration.md")
    return values


def _read_secret(
    variable: str,
    name: str,
    environ: Mapping[str, str],
    values: dict[str, RawValue],
    problems: list[str],
) -> None:
    if environ.get(PREFIX + name.upper()):
        problems.append(f"{variable}: {PREFIX}{name.upper()} is also set; set only one of the two")
        return
    try:
        values[name] = RawValue(_read_file(Path(environ[variable])).strip(), variable)
    except (OSError, ValueError) as error:
        # Don't quote the path, in case it's the secret itself.
        problems.append(
            f"{variable}: the file can't be read ({_reason(error)}); set this to a path, or put the"
            f" secret itself in {PREFIX}{name.upper()}"
        )


def _from_file(known: Known, file: Path | None, problems: list[str]) -> dict[str, RawValue]:
    if file is None:
        return {}
    try:
        content = tomllib.loads(_read_file(file))
    except (OSError, ValueError, RecursionError) as error:
        problems.append(f"the settings file {str(file)!r} can't be read ({_reason(error)})")
        return {}
    problems += [
        (
            f"{truncated_repr(key)[1:-1]}: no such setting (from {file}); see"
            " docs/reference/configuration.md"
        )
        for key in content
        if key not in known
    ]
    return {key: RawValue(value, str(file)) for key, value in content.items() if key in known}


def _read_file(file: Path) -> str:
    """Read a text file. Pipes aren't allowed, because every reload rereads the file.

    :raises OSError: if the file can't be read.
    :raises ValueError: if it isn't a regular file, is too large, or isn't UTF-8.
    """
    if not file.is_file():
        file.stat()  # raises a clear error if the file does not exist
        raise ValueError("it is not a regular file")
    with file.open("rb") as stream:
        data = stream.read(FILE_BYTES_MAX + 1)
    if len(data) > FILE_BYTES_MAX:
        raise ValueError(f"the file has more than {FILE_BYTES_MAX} bytes")
    return data.decode("utf-8")


def _reason(error: Exception) -> str:
    return (error.strerror or str(error)) if isinstance(error, OSError) else str(error)
