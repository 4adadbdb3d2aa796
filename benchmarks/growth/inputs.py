"""Seeded configuration documents in the shapes that people store."""

from collections.abc import Callable
from random import Random
from typing import Any

Document = dict[str, Any]


def _scalar(dice: Random) -> object:
    return dice.choice([dice.randrange(10**6), dice.random() < 0.5, f"db{dice.randrange(999)}.lan"])


def _names(dice: Random, count: int) -> list[str]:
    return [f"k{number:x}" for number in dice.sample(range(count * 16), count)]


def _record(dice: Random) -> Document:
    return {field: _scalar(dice) for field in ("host", "port", "quota", "mode")}


def flat(dice: Random, keys: int) -> Document:
    """Return one folder with all the keys, as for feature flags."""
    return {name: _scalar(dice) for name in _names(dice, keys)}


def records(dice: Random, keys: int) -> Document:
    """Return many small folders, as for tenants."""
    return {name: _record(dice) for name in _names(dice, keys // 4)}


def array(dice: Random, keys: int) -> Document:
    """Return one long list of small maps, as for routes."""
    return {"routes": [_record(dice) for _ in range(keys // 4)]}


def tree(dice: Random, keys: int) -> Document:
    """Return folders that branch three ways, so that a larger input is also deeper."""
    if keys <= 4:
        return flat(dice, keys)
    return {name: tree(dice, (keys + part) // 3) for part, name in enumerate(_names(dice, 3))}


SHAPES: dict[str, Callable[[Random, int], Document]] = {
    shape.__name__: shape for shape in (flat, records, array, tree)
}
