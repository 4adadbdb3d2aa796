"""TOML parsing, with limits that are checked first because tomllib can't be interrupted."""

import re
import tomllib
from typing import Any

from kvorum.formats.limits import TOO_DEEP, Limits
from kvorum.formats.values import DEPTH_MAX, literal

# Closing quotes are optional, so that an unterminated string isn't scanned more than once.
_ONE_LINE_STRING = r""""[^"\\\n]*+(?:\\.?[^"\\\n]*+)*+"?+|'[^'\n]*+'?+"""
_STRING_OR_COMMENT = "|".join(
    (
        r'"""(?:[^"\\]++|\\[\s\S]?|"(?!""))*+"{0,5}+',
        r"'''(?:[^']++|'(?!''))*+'{0,5}+",
        _ONE_LINE_STRING,
        r"#.*+",
    )
)
_DEEP_KEY = rf"(?:(?:[\w-]++|{_ONE_LINE_STRING})[ \t]*+\.[ \t]*+){{{DEPTH_MAX}}}"
_UNTIL_DEEP_KEY = re.compile(
    rf"""(?:(?>(?!{_DEEP_KEY})(?:[\w-]++|[^"'#\w-]++|{_STRING_OR_COMMENT})))*+"""
)
_BLANK = r"(?:\s++|#.*+)*+"


def _next(character: str, unless_before: str) -> re.Pattern[str]:
    """Return a pattern that captures the next ``character`` outside strings and comments."""
    skipped = rf"""[^"'#{character}]++|{_STRING_OR_COMMENT}|{character}(?={unless_before})"""
    return re.compile(rf"(?:(?>{skipped}))*+({character})?")


# An inline table's own assignments stand for its keys, and a trailing comma adds none.
_NEXT_ASSIGNMENT = _next("=", unless_before=r"(?:[\s\[]++|#.*+)*+\{[ \t]*+[^}]")
_NEXT_COMMA = _next(",", unless_before=rf"{_BLANK}\]")


def read_toml(text: str, limits: Limits) -> dict[str, Any]:
    """Parse TOML into input for :func:`kvorum.formats.values.to_keys`.

    :raises ValueError: if the TOML is invalid or exceeds a limit.
    """
    limits.check_matches(_NEXT_ASSIGNMENT, text)
    limits.check_matches(_NEXT_COMMA, text)
    if line := find_deep_key(text):
        raise ValueError(f"line {line}: a key is {TOO_DEEP}")
    return tomllib.loads(text, parse_float=literal)


def find_deep_key(text: str) -> int | None:
    """Return the line of the first dotted key with too many segments, if there is one.

    tomllib would take quadratic time and memory to parse such a key.
    """
    match = _UNTIL_DEEP_KEY.match(text)
    return text.count("\n", 0, match.end()) + 1 if match and match.end() < len(text) else None
