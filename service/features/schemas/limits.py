"""Limits the work of a check. Anyone who may write one folder can choose both schema and value."""

import time
from collections.abc import Iterable
from functools import lru_cache
from typing import Any

import re2

TOO_COSTLY = "can't be checked, because the value or the schema is too complex"
ALTERNATIVES_MAX = 256
PATTERN_CHARACTERS_MAX = 1_000
PATTERN_MEMORY_BYTES_MAX = 256 * 1024
MATCH_STEPS_MAX = 50_000_000
"""Limits a pattern's size times a text's length, because nothing can interrupt a running match."""
KEY_COPIES_CHARACTERS_MAX = 128_000_000
"""Limits the keys' lengths times their depths, because each level copies the rest of its keys."""

_OPTIONS = re2.Options()
_OPTIONS.log_errors = False
_OPTIONS.never_capture = True
_OPTIONS.max_mem = PATTERN_MEMORY_BYTES_MAX


class TooCostly(Exception):
    """A check has reached a limit."""


class Budget:
    """An amount of processor time for the current thread. Waiting for a busy machine is free."""

    def __init__(self, seconds: float) -> None:
        self._end = time.thread_time() + seconds
        self._next_look = 0.0

    def spend(self, alternatives: int = 1) -> None:
        """Call this before each small step.

        :param alternatives: how many alternatives of a schema the step makes.
        :raises TooCostly: when the time is used up, or there are too many alternatives.
        """
        if alternatives > ALTERNATIVES_MAX:
            raise TooCostly
        if (now := time.monotonic()) >= self._next_look:  # this clock needs no system call
            if time.thread_time() >= self._end:
                raise TooCostly
            self._next_look = now + 0.005

    def matches(self, pattern: str, text: str | bytes) -> bool:
        """Whether a part of a text matches a pattern.

        :raises TooCostly: when this could take too long.
        """
        self.spend()
        data = text.encode(errors="surrogatepass") if isinstance(text, str) else text
        expression = compile_pattern(pattern)
        if expression.programsize * len(data) > MATCH_STEPS_MAX:
            raise TooCostly
        return expression.search(data) is not None


def check_depths(keys: Iterable[str]) -> None:
    """Raise :class:`TooCostly` if dividing keys into their folders would need too much memory."""
    if sum(len(key) * key.count("/") for key in keys) > KEY_COPIES_CHARACTERS_MAX:
        raise TooCostly


@lru_cache(maxsize=256)
def compile_pattern(pattern: str) -> Any:
    """Compile a pattern with RE2, which matches in linear time.

    :raises ValueError: when the pattern is invalid or too large.
    """
    if len(pattern) > PATTERN_CHARACTERS_MAX:
        raise ValueError(f"it has more than {PATTERN_CHARACTERS_MAX} characters")
    try:
        return re2.compile(pattern.encode(), _OPTIONS)
    except re2.error as error:
        raise ValueError(error.args[0].decode(errors="replace")) from None
