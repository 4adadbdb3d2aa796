"""Generates command and message contents from their types, as lists and primitives."""

from collections.abc import Callable
from random import Random
from typing import Any

from msgspec import inspect

from tests.tools.fuzz.values import KEYS, SESSIONS, chance, number, odd_text

Maker = Callable[[Random], Any]

_VERBS = (
    *("set", "cas", "lock", "unlock", "get", "get-tree", "check-index", "check-session"),
    *("check-not-exists", "delete", "delete-tree", "delete-cas", "get-or-empty"),
)
_TEXTS = {
    "id": SESSIONS,
    "session": SESSIONS,
    "verb": _VERBS,
    "behavior": ("release", "delete"),
    "ttl": ("", "10s", "24h"),
    "node": ("n1", "n2"),
    "accessor": SESSIONS,
    "name": ("n1", "a", "b"),
    "node_filter": ("", "n1", "(a|b)*"),
    "rules": ('key "a" { policy = "read" }', ""),
    "address": ("127.0.0.1:1",),
}
"""Candidate values for string fields, by field name."""


def some(rng: Random, maker: Maker) -> list[Any]:
    """Return zero or more random items."""
    return [maker(rng) for _ in range(rng.choice((0, 1, 1, 2, 3)))]


def maker_of(kind: inspect.Type, name: str = "") -> Maker:
    """Return a function that generates values of a type, as lists and primitives.

    :param name: the name of the field being generated.
    """
    match kind:
        case inspect.UnionType(types):
            return _any_of([maker_of(option, name) for option in types])
        case inspect.StructType() | inspect.NamedTupleType():
            return _record_of(kind)
        case inspect.ListType(item_type) | inspect.VarTupleType(item_type):
            item = maker_of(item_type, name)
            return lambda rng: some(rng, item)
        case inspect.DictType(key_type, value_type):
            key = maker_of(key_type, name)
            value = maker_of(value_type, name)
            return lambda rng: {key(rng): value(rng) for _ in range(rng.randrange(3))}
        case inspect.TupleType(item_types):
            items = [maker_of(item_type, name) for item_type in item_types]
            return lambda rng: [item(rng) for item in items]
        case _:
            return _plain(kind, name)


def _any_of(makers: list[Maker]) -> Maker:
    return lambda rng: rng.choice(makers)(rng)


def _record_of(kind: inspect.StructType | inspect.NamedTupleType) -> Maker:
    makers = [maker_of(field.type, field.name) for field in kind.fields]
    tag = [kind.tag] if isinstance(kind, inspect.StructType) and kind.tag is not None else []
    return lambda rng: [*tag, *(maker(rng) for maker in makers)]


def _between(low: int, high: int) -> Maker:
    return lambda rng: rng.choice((low, high, rng.randint(low, high), number(rng)))


def _plain(kind: inspect.Type, name: str) -> Maker:
    match kind:
        case inspect.BytesType():
            values = b"", b"x", b"value", b"\xff", bytes(300)
            return lambda rng: rng.choice(KEYS if name in {"key", "prefix"} else values)
        case inspect.EnumType(cls):
            return lambda rng: rng.choice(list(cls)).value
        case inspect.StrType():
            known = _TEXTS.get(name, ("", "a"))
            return lambda rng: rng.choice(known) if chance(rng, 0.9) else odd_text(rng)
        case inspect.IntType(ge=low, le=high):
            return number if low is None or high is None else _between(low, high)
        case inspect.BoolType():
            return lambda rng: chance(rng, 0.5)
        case inspect.NoneType():
            return lambda _: None
        case _:
            raise TypeError(f"nothing here draws a {kind}")
