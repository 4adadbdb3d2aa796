"""Sample values and mutation functions shared by all generators."""

from collections.abc import Sequence
from random import Random
from typing import Any

KEYS = (b"f/a", b"f/a/b", b"f/a/", b"f/b", b"f/c/d/e", b"f/\xc3\xbc", b"f/\xff\x00")
SESSIONS = tuple(f"{number:08x}-0000-4000-8000-00000000000{number}" for number in range(6))
"""Session IDs that every kind of input refers to. Commands and snapshots create some of them."""

STRANGERS = ("stranger", "stranger-2", "127.0.0.1:1", "77777777-0000-4000-8000-000000000000")
"""Names, IDs, and addresses that can't match a real member, even after mutation."""

NUMBERS = (
    *(0, 1, 2, 7, 127, 128, 255, 256, 65_535, 2**16),
    *(2**31 - 1, 2**31, 2**32 - 1, 2**32, 2**53 - 1, 2**53, 2**53 + 1),
    *(2**62, 2**63 - 1, 2**63, 2**63 + 1, 2**64 - 1),
    *(-1, -128, -(2**31), -(2**53), -(2**63)),
)
HUGE = (2**64, 2**65 + 1, -(2**63) - 1, 10**30, 10**400)
"""Integers that overflow 64 bits and can only be sent as text."""
FAR = (2**50, 2**53, 2**61, 2**62 - 1, 2**63 - 1)
"""Impossibly high terms and indexes."""
ODD_TEXTS = (
    "",
    "\0",
    "a\0b",
    "\n",
    "\r\nX: y",
    "\t ",
    "%",
    "%zz",
    "%00",
    "..",
    "../..",
    "//",
    "'",
    '"',
    "\\",
    "ü",
    "e\u0301",
    "\u200b",
    "\u202egnp",
    "\ufeff",
    "\uffff",
    "\U0001f511",
    "\U0010ffff",
    "İı",
    "ﬃ",
    "١٢٣",
    "null",
    "true",
    "NaN",
    "-0",
    "1e999",
    "0x10",
    "9" * 40,
    "a" * 300,
    "(a|a)*$",
    "(" * 60,
)
DEPTHS = (10, 33, 100, 1_000, 20_000)


def chance(rng: Random, probability: float) -> bool:
    """Return True with the given probability."""
    return rng.random() < probability


def number(rng: Random) -> int:
    """Return a small integer or a boundary value."""
    return rng.randrange(20) if chance(rng, 0.5) else rng.choice(NUMBERS)


def odd_text(rng: Random) -> str:
    """Return a string that's likely to trigger edge cases."""
    return rng.choice(ODD_TEXTS)


def damaged_bytes(rng: Random, data: bytes) -> bytes:
    """Change, duplicate, move, or delete some bytes."""
    found = bytearray(data)
    for _ in range(rng.choice((1, 1, 1, 2, 5))):
        at = rng.randrange(len(found) + 1)
        length = rng.choice((1, 1, 2, 4, 16, 200))
        match rng.randrange(6):
            case 0:
                found[at : at + 1] = bytes((rng.randrange(256),))
            case 1:
                del found[at : at + length]
            case 2:
                found[at:at] = found[at : at + length]
            case 3:
                found[at:at] = rng.randbytes(length)
            case 4:
                found[at : at + length] = bytes((rng.choice((0, 0x7F, 0x80, 0xFF)),)) * length
            case _:
                del found[at:]
    return bytes(found)


def damaged_value(rng: Random, value: Any) -> Any:
    """Mutate one element of a nested structure."""
    if isinstance(value, dict | list) and value and chance(rng, 0.8):
        return _damaged_inside(rng, value)
    return odd_value(rng, value)


def _damaged_inside(rng: Random, value: dict[Any, Any] | list[Any]) -> Any:
    found = value.copy()
    place = rng.choice(list(found)) if isinstance(found, dict) else rng.randrange(len(found))
    match rng.randrange(12):
        case 0:
            del found[place]
        case 1 if isinstance(found, list):
            found.insert(place, found[place])
        case 2 if isinstance(found, list):
            found.append(odd_value(rng, None))
        case 3 if isinstance(found, list):
            rng.shuffle(found)
        case 4 if isinstance(found, dict):
            found[_other_name(rng, place)] = found.pop(place)
        case _:
            found[place] = damaged_value(rng, found[place])
    return found


def _other_name(rng: Random, name: Any) -> Any:
    if isinstance(name, bytes):
        return rng.choice((name.lower(), name + b"x", b"", b"\xff", odd_text(rng).encode()))
    return rng.choice((str(name).lower(), f"{name}x", odd_text(rng)))


def odd_value(rng: Random, instead_of: Any) -> Any:
    """Return a replacement for a value, often of the same type."""
    if isinstance(instead_of, int) and chance(rng, 0.7):
        return rng.choice(NUMBERS)
    if isinstance(instead_of, str) and chance(rng, 0.7):
        return odd_text(rng)
    if isinstance(instead_of, bytes) and chance(rng, 0.7):
        return rng.choice((odd_text(rng).encode(), damaged_bytes(rng, instead_of), bytes(2_000)))
    plain: tuple[Any, ...] = (
        None,
        True,
        False,
        1.5,
        -0.0,
        float("inf"),
        [],
        {},
        [None],
        "",
        b"",
        number(rng),
    )
    return nested(rng.choice(DEPTHS[:3])) if chance(rng, 0.1) else rng.choice(plain)


def nested(depth: int) -> Any:
    """Build deeply nested lists."""
    found: list[Any] = []
    for _ in range(depth):
        found = [found]
    return found


def weighted(rng: Random, choices: Sequence[tuple[float, Any]]) -> Any:
    """Make a weighted random choice."""
    at = rng.random() * sum(weight for weight, _ in choices)
    for weight, value in choices:
        at -= weight
        if at < 0:
            return value
    return choices[-1][1]
