"""Conversion of nodes to and from immutable values, so the explorer can copy and compare them.

A frozen object is a tuple of its class and its attributes, so nodes with equal frozen forms behave
identically. Only the settings and the jitter source are omitted, because they're constant. An
attribute of an unknown type raises an error.
"""

from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import is_dataclass
from enum import Enum
from hashlib import blake2b
from operator import attrgetter
from typing import Any

PLAIN: frozenset[type] = frozenset((int, bool, str, bytes, type(None)))
COLLECTIONS: frozenset[type] = frozenset((list, deque, set))
PACKAGES = ("raft.", "tests.tools.explore.")


def fingerprint(value: object) -> int:
    """Return a 64-bit hash that is stable across processes. The value's ``repr`` must be
    complete.
    """
    return int.from_bytes(blake2b(repr(value).encode(), digest_size=8).digest(), "big")


class Freezer:
    """A converter between mutable objects and their frozen forms.

    :param constants: for each class, the attribute values shared by all of its instances.
    """

    def __init__(self, constants: Mapping[type, Mapping[str, object]]) -> None:
        self._constants = constants
        self._names: dict[type, tuple[str, ...] | None] = dict.fromkeys(PLAIN)
        self._getters: dict[type, Callable[[object], Any]] = {}
        self._fingerprints: dict[object, int] = {}

    def freeze(self, value: Any) -> Any:
        """Return an object's frozen form.

        :raises TypeError: if an attribute has an unsupported mutable type.
        """
        kind = type(value)
        names = self._names.get(kind, ())
        if names is None:
            return value
        freeze = self.freeze
        if kind in COLLECTIONS:
            return (kind, *map(freeze, sorted(value) if kind is set else value))
        if kind is dict:
            return (dict, *[(key, freeze(value[key])) for key in sorted(value)])
        if not names:
            names = self._names[kind] = self._attributes(value)
            if names is None:
                return value
            self._getters[kind] = (
                attrgetter(*names) if len(names) > 1 else lambda value: (getattr(value, names[0]),)
            )
        return (
            kind,
            *[part if type(part) in PLAIN else freeze(part) for part in self._getters[kind](value)],
        )

    def thaw(self, frozen: Any) -> Any:
        """Build a new object from its frozen form."""
        if type(frozen) is not tuple or not frozen or type(frozen[0]) is not type:
            return frozen
        kind = frozen[0]
        if kind in COLLECTIONS:
            return kind(map(self.thaw, frozen[1:]))
        if kind is dict:
            return {key: self.thaw(item) for key, item in frozen[1:]}
        new: Any = object.__new__(kind)
        thaw = self.thaw
        for name, part in zip(self._names[kind] or (), frozen[1:], strict=True):
            setattr(new, name, thaw(part) if type(part) is tuple else part)
        for name, constant in self._constants.get(kind, {}).items():
            setattr(new, name, constant)
        return new

    def fingerprint(self, frozen: Any) -> int:
        """Return a frozen object's 64-bit hash, caching the hashes of its parts."""
        known = self._fingerprints.get(frozen)
        if known is None:
            nested = type(frozen) is tuple and frozen and type(frozen[0]) is type
            parts = (frozen[0].__name__, *map(self.fingerprint, frozen[1:])) if nested else frozen
            known = self._fingerprints[frozen] = fingerprint(parts)
        return known

    def _attributes(self, value: object) -> tuple[str, ...] | None:
        """Return the attribute names of a mutable Raft object, or None if it's immutable."""
        kind = type(value)
        if isinstance(value, tuple | Enum):
            return None
        if is_dataclass(kind) and kind.__dataclass_params__.frozen:  # type: ignore[attr-defined]  # set on every dataclass
            return None
        if type(kind) is not type or not kind.__module__.startswith(PACKAGES):
            raise TypeError(
                f"the explorer can't copy a {kind.__module__}.{kind.__qualname__}: {value!r}"
            )
        names = [*getattr(kind, "__slots__", ()), *getattr(value, "__dict__", ())]
        return tuple(name for name in names if name not in self._constants.get(kind, {}))
