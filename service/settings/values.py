"""Declaration, parsing, and validation of individual settings."""

import math
import re
from collections.abc import Callable
from dataclasses import field
from ipaddress import ip_network
from pathlib import Path
from typing import Any, NamedTuple

from kvorum.addresses import parse_address
from service.settings.addresses import NAME, NAME_RULE, PEER_PORT, parse_targets
from service.settings.backups import check_destination, parse_interval, parse_retention
from service.settings.redis_url import check_redis_url
from service.settings.sources import PREFIX

Value = str | int | float | Path
_BOOLEANS = {"true": True, "false": False, "1": True, "0": False}


class Setting(NamedTuple):
    """A setting's declaration.

    :ivar range: the inclusive bounds of a numeric setting.
    :ivar form: the syntax of a string setting, as a key of ``_FORMS``.
    :ivar cluster: whether all nodes must use the same value.
    :ivar reloadable: whether the value can change without a restart.
    :ivar derived: a description of the default, if it's computed.
    """

    name: str
    kind: type
    default: Value
    help: str
    unit: str = ""
    range: tuple[float, float] = (0, 0)
    form: str = "text"
    choices: tuple[str, ...] = ()
    cluster: bool = False
    reloadable: bool = False
    secret: bool = False
    derived: str = ""

    @property
    def variable(self) -> str:
        """The name of the setting's environment variable."""
        return PREFIX + self.name.upper()

    @property
    def allowed(self) -> str:
        """A human-readable description of the accepted values."""
        if self.kind is bool:
            return "true or false"
        if self.kind in (int, float):
            noun = "an integer" if self.kind is int else "a number"
            return f"{noun} from {self.range[0]} to {self.range[1]}" + (
                f" ({self.unit})" if self.unit else ""
            )
        if self.choices:
            return "one of " + ", ".join(self.choices)
        return _FORMS[self.form]


def declare(default: Value, help: str, **details: Any) -> Any:
    """Declare a setting as a field of a dataclass. ``details`` are fields of :class:`Setting`."""
    return field(default=default, repr=not details.get("secret"), metadata=details | {"help": help})


_FORMS = {
    "text": "a string",
    "path": "a path",
    "name": NAME_RULE,
    "address": "host:port, or [IPv6]:port",
    "host": "host or host:port (the port defaults to that of peer_bind)",
    "members": "comma-separated name=http://host:port entries",
    "targets": "comma-separated API URLs (http://host:port) or peer addresses (host:port)",
    "url": (
        "redis://:password@host:port/database, rediss://… or unix:///path, with the options in"
        " docs/operations/cache.md; percent-encode the password, such as %2F for /"
    ),
    "word": "up to 64 letters, digits, '_', and '-'",
    "uuid": "a lowercase UUID",
    "site": "https://host or http://host:port, with or without a path",
    "origins": "comma-separated origins (https://host or http://host:port)",
    "networks": "comma-separated IP addresses or networks, such as 10.0.0.0/8",
    "place": "an absolute path, or s3://bucket/prefix",
    "interval": "a duration from 1s to 99999d, such as 15m or 1h30m",
    "keep": "all, or a comma-separated combination of last=N, daily=N, and weekly=N",
}
_PARSERS: dict[str, Callable[[str], object]] = {
    "address": parse_address,
    "host": lambda text: parse_address(text, PEER_PORT),
    "targets": parse_targets,
    "url": check_redis_url,
    "place": check_destination,
    "interval": parse_interval,
    "keep": parse_retention,
}
_PATTERNS = {
    "name": NAME,
    "word": re.compile(r"[A-Za-z0-9_-]{1,64}"),
    "site": re.compile(r"https?://[^/?#\s][^?#\s]*"),
    "origins": re.compile(r"(https?://[^/,\s]+(,https?://[^/,\s]+)*)?"),
    "uuid": re.compile(r"([0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12})?"),
}


def format_value(value: Value) -> str:
    """Format a value for use in an environment variable."""
    if value == Path():  # not set
        return ""
    return str(value).lower() if isinstance(value, bool) else str(value)


def convert(setting: Setting, raw: object) -> Value:
    """Validate a user-supplied value and convert it to the setting's type.

    :param raw: a string or a TOML value.
    :raises ValueError: if the value is invalid. The message is empty when :attr:`Setting.allowed`
        is explanation enough.
    """
    if setting.kind is bool:
        return _convert_bool(raw)
    if isinstance(raw, bool) or not isinstance(raw, (str, int, float)):
        raise ValueError(f"got a {type(raw).__name__}")  # noqa: TRY004 - one kind of error for every value that can't be used
    if setting.kind in (int, float):
        return _convert_number(setting, str(raw))
    if raw in {setting.default, format_value(setting.default)}:
        return setting.default
    if not isinstance(raw, str):
        raise ValueError("expected a string, got a number")  # noqa: TRY004 - see above
    _check_string(setting, raw)
    return Path(raw) if setting.kind is Path else raw


def _convert_bool(raw: object) -> bool:
    text = str(raw).lower()
    if text not in _BOOLEANS:
        raise ValueError("")
    return _BOOLEANS[text]


def _convert_number(setting: Setting, text: str) -> int | float:
    pattern = r"-?[0-9]{1,18}" if setting.kind is int else r"-?[0-9]{1,18}(\.[0-9]{1,18})?"
    if not re.fullmatch(pattern, text):
        raise ValueError("")
    number = int(text) if setting.kind is int else float(text)
    if not (math.isfinite(number) and setting.range[0] <= number <= setting.range[1]):
        raise ValueError("out of range")
    return number


def _check_string(setting: Setting, text: str) -> None:
    if "\0" in text or "\n" in text:
        raise ValueError("it contains a line break or a null byte")
    if setting.choices and text not in setting.choices:
        raise ValueError("")
    if setting.form in _PARSERS:
        _PARSERS[setting.form](text)
    elif setting.form == "networks":
        for network in text.split(","):
            ip_network(network, strict=False)
    elif setting.form in _PATTERNS and not _PATTERNS[setting.form].fullmatch(text):
        raise ValueError("")
    elif setting.form == "path" and not text:
        raise ValueError("the path is empty")
