"""Option types that give every command the same duration syntax."""

import math
from typing import Any

import click

from kvorum.durations import days_to_hours, parse_duration

_EXPECTED = "expected a duration such as 30s, 1h30m, or 7d"


class Duration(click.ParamType):  # type: ignore[type-arg,unused-ignore]  # generic only in newer versions of click
    """A duration for the HTTP API. The server checks its range."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Return the duration in Go's syntax."""
        if parse_duration(value) is None:
            self.fail(f"{_EXPECTED}, got {value!r}", param, ctx)
        return days_to_hours(value)


class Seconds(click.ParamType):  # type: ignore[type-arg,unused-ignore]  # generic only in newer versions of click
    """A duration or a plain number of seconds, within inclusive limits in seconds."""

    name = "duration"

    def __init__(self, minimum: float, maximum: float) -> None:
        self.minimum = minimum
        self.maximum = maximum

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """Return the duration in seconds."""
        seconds = parse_duration(str(value))
        if seconds is None:
            try:
                seconds = float(value)
            except ValueError:
                self.fail(f"{_EXPECTED}, got {value!r}", param, ctx)
        if not self.minimum <= seconds <= self.maximum:
            limit = "or more" if math.isinf(self.maximum) else f"to {self.maximum:g}s"
            self.fail(f"expected {self.minimum:g}s {limit}, got {value!r}", param, ctx)
        return seconds
