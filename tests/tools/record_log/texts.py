"""Texts that versions of Python treat differently, and variants of commands that contain them."""

from collections.abc import Iterator
from random import Random
from typing import Any

import msgspec

from service.domain.codec import encode
from service.domain.commands import Command

UPPER = "\ua7cb\U00010d50"
LOWER = "\u0264\U00010d70"
"""The lower case of :data:`UPPER`, but only since Unicode 16 (Python 3.14)."""
DIGITS = "\U00011f51\U00010d42"
"""A 1 of Unicode 15 (Python 3.12), and a 2 of Unicode 16."""
RECENT = f"\U0001fa77\u2ffc\U0001fae9{UPPER}{DIGITS}"
"""Begins with symbols of Unicode 15, 15.1 and 16."""
INVALID = b"\xed\xa0\x80\xff"
"""No UTF-8: a surrogate, and a byte that no character has."""
ODD_BYTES = RECENT.encode() + INVALID
TEXTS = [RECENT, UPPER, LOWER, DIGITS, "I\u0130\u0131\xdf", "\u180e\u2028", "a\0'\"\\\n%s{}"]
"""The last three depend on the locale, were white space in some versions, or need quoting."""

_PLACEHOLDER = "\U0010fffe"
"""Stands for :data:`INVALID` until a text is encoded. Both have four bytes."""
_REPEAT_CHANCE = 0.01


class Variants:
    """Puts odd characters into each field of text or bytes, including fields of new commands."""

    def __init__(self, seed: int) -> None:
        self._random = Random(seed)
        self._seen: set[str] = set()

    def of(self, command: Command) -> Iterator[bytes]:
        """Yield encoded copies of a command, which each differ from it in one field.

        A field gets its variants when it first appears, and later only now and then. A copy with
        invalid UTF-8 in a text can't be decoded, so it must fail on every node.
        """
        for variant in self._varied(command, ""):
            yield encode(variant).replace(_PLACEHOLDER.encode(), INVALID)

    def _varied(self, value: Any, field: str) -> Iterator[Any]:
        if type(value) in (str, bytes):
            yield from self._odd(value, field)
        elif isinstance(value, msgspec.Struct) or hasattr(value, "_fields"):
            names = getattr(value, "_fields", None) or value.__struct_fields__
            fields = {name: getattr(value, name) for name in names}
            for name, old in fields.items():
                for new in self._varied(old, f"{type(value).__name__}.{name}"):
                    yield type(value)(**fields | {name: new})
        elif isinstance(value, dict):
            yield from map(dict, self._varied(list(value.items()), field))
        elif isinstance(value, list | tuple):
            for position, old in enumerate(value):
                for new in self._varied(old, field):
                    yield [*value[:position], new, *value[position + 1 :]]

    def _odd(self, value: str | bytes, field: str) -> list[str | bytes]:
        is_new = field not in self._seen
        self._seen.add(field)
        if not is_new and self._random.random() > _REPEAT_CHANCE:
            return []
        if isinstance(value, bytes):
            return [value + ODD_BYTES]
        return [value + _PLACEHOLDER, value + RECENT] if is_new else [self._random.choice(TEXTS)]
