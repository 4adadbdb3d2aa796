"""Parsers for the scheduled backup settings.

They raise ValueError with an empty message, because the settings loader already reports the value
and the allowed syntax.
"""

import re
from pathlib import Path
from typing import NamedTuple

from kvorum.durations import parse_duration

# The lookahead rejects "." and ".." path segments.
_BUCKET = re.compile(r"s3://[A-Za-z0-9][A-Za-z0-9._-]{1,254}(/(?!\.\.?(/|$))[A-Za-z0-9._=-]+)*/?")
_INTERVAL_SECONDS_MAX = 99_999 * 86_400


class Retention(NamedTuple):
    """How many of the most recent, daily, and weekly backups to retain."""

    last: int = 1
    daily: int = 0
    weekly: int = 0


def check_destination(text: str) -> None:
    """Raise ValueError unless a ``backup_to`` value is an absolute path or an S3 URL."""
    if not (_BUCKET.fullmatch(text) or Path(text).is_absolute()):
        raise ValueError("")


def parse_interval(text: str) -> int:
    """Convert a duration such as ``15m`` to seconds, raising ValueError if it's malformed."""
    seconds = parse_duration(text)
    if seconds is None or not 1 <= seconds <= _INTERVAL_SECONDS_MAX:
        raise ValueError("")
    return round(seconds)


def parse_retention(text: str) -> Retention | None:
    """Parse a retention policy such as ``last=24,daily=7``. Return None for ``all``.

    :raises ValueError: if the policy is malformed.
    """
    if text == "all":
        return None
    counts: dict[str, int] = {}
    for part in text.split(","):
        name, _, count = part.partition("=")
        if (
            name not in Retention._fields
            or name in counts
            or not re.fullmatch("[1-9][0-9]{0,5}", count)
        ):
            raise ValueError("")
        counts[name] = int(count)
    return Retention(**counts)
