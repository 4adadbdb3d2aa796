"""Declares a setting as a field of a dataclass."""

from dataclasses import field
from typing import Any

KIB = 1024
MIB = 1024 * KIB


def declare(  # one line for each setting keeps the table readable
    default: Any,
    help: str,
    *,
    unit: str = "",
    range: tuple[float, float] = (0, 0),
    form: str = "text",
    choices: tuple[str, ...] = (),
    cluster: bool = False,
    secret: bool = False,
    derived: str = "",
    live: bool = False,
) -> Any:
    """The field of a setting; :class:`service.settings.values.Setting` explains the arguments."""
    keys = {
        "unit": unit,
        "minimum": range[0],
        "maximum": range[1],
        "form": form,
        "choices": choices,
        "secret": secret,
    }
    rest = {
        "scope": "cluster" if cluster else "node",
        "reloadable": live,
        "derived": derived,
        "help": help,
    }
    return field(default=default, repr=not secret, metadata=keys | rest)
