"""Durations such as ``1m30s``. The syntax is Go's, with the addition of ``d`` for days."""

import re

_UNIT_SECONDS = {
    "ns": 1e-9,
    "us": 1e-6,
    "\N{MICRO SIGN}s": 1e-6,
    "\N{GREEK SMALL LETTER MU}s": 1e-6,
    "ms": 1e-3,
    "s": 1,
    "m": 60,
    "h": 3_600,
    "d": 86_400,
}
_NUMBER = r"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)"
_PART = re.compile(rf"{_NUMBER}({'|'.join(_UNIT_SECONDS)})")
_DURATION = re.compile(rf"\+?(?:0|(?:{_PART.pattern})+)")


def parse_duration(text: str) -> float | None:
    """Convert a duration to seconds, or return None if it's invalid. Only 0 may omit the unit."""
    if not _DURATION.fullmatch(text):
        return None
    return sum(float(number) * _UNIT_SECONDS[unit] for number, unit in _PART.findall(text))


def days_to_hours(text: str) -> str:
    """Rewrite a duration such as ``7d`` as ``168h``, since Consul's API has no unit for days."""
    return re.sub(f"{_NUMBER}d", lambda days: f"{float(days[1]) * 24:.15g}h", text)
