"""Preserves the fields of a nested model that no key sets.

There's one rule: keys are laid over the value that a field would have without them. If another
pydantic-settings source provides that value, pydantic-settings does the merging. Otherwise, it's
the field's default, whose own fields we pass along with the keys. If that wouldn't reproduce one of
them, the keys have to set it too.

A model's schema carries the functions for this. A field's ``default`` keyword creates its default,
and a class's ``$parts`` keyword holds its :class:`Rules`.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, is_dataclass
from functools import cached_property, partial
from typing import Any

from kvorum.live.errors import Invalid
from kvorum.live.models.options import Schema

RULES = "$parts"
_PROVIDED = "$provided"
"""The keyword for a function that returns what other sources set a field to, or None."""
UNAVAILABLE = object()
"""Stands for a default that can't be reproduced."""
MUST_BE_SET = "must be set too, because its default can't be combined with the keys next to it"

Parts = dict[tuple[str, ...], Any]
"""The field values of a default, each under all of the names that a key could use to set it."""


@dataclass(frozen=True, eq=False)
class Rules:
    """How to find the values that a class's fields have without keys.

    :ivar split: returns the parts of a default, or none if the default is of another class.
    :ivar dependent: the defaults that are computed from the input for the other fields, in order.
    :ivar read_sources: returns what the other sources of a ``BaseSettings`` class provide.
    :ivar check: returns the problem with a combination of inputs that the class would misread.
    """

    model: type
    split: Callable[[Any], Parts]
    dependent: Mapping[str, Callable[[dict[str, Any]], Any]] = field(default_factory=dict)
    read_sources: Callable[[], dict[str, Any]] | None = None
    check: Callable[[dict[str, Any]], Invalid | None] = lambda _content: None


_NO_RULES = Rules(dict, lambda _default: {})


def reproducible(
    values: dict[str, Any], rebuild: Callable[[dict[str, Any]], object]
) -> dict[str, Any]:
    """Return the field values that it takes to rebuild a default.

    Those that the class arrives at by itself are left out, so that it can derive them from the keys
    instead. Those that validation would change are ``UNAVAILABLE``: they've been validated once,
    and a validator that adds a suffix or decodes a string gives a different result the second time.
    """

    def reproduced(inputs: dict[str, Any]) -> set[str] | None:
        with suppress(Exception):
            copy = rebuild(inputs)
            return {name for name, value in values.items() if _is_same(getattr(copy, name), value)}
        return None

    needed, intact = values, reproduced(values)
    for name in reversed(values):  # of two fields that imply each other, keep the first
        fewer = {other: value for other, value in needed.items() if other != name}
        if (found := reproduced(fewer)) and found >= {name, *(intact or ())}:
            needed, intact = fewer, found
    # If the default doesn't validate, either the keys correct it or they'll be rejected as well.
    return {
        name: value if intact is None or name in intact else UNAVAILABLE
        for name, value in needed.items()
    }


def _is_same(left: Any, right: Any) -> bool:
    """Compare two values, including the fields that a dataclass leaves out of ``==``."""
    if [left] != [right]:  # lists allow for NaN
        return False
    return left is right or all(map(_is_same, _contents(left), _contents(right)))


def _contents(value: Any) -> Iterable[Any]:
    if isinstance(value, Mapping):
        return [value[key] for key in sorted(value, key=repr)]
    if is_dataclass(value) or hasattr(value, "model_fields_set"):
        names = getattr(value, "__dataclass_fields__", None) or type(value).model_fields
        return [getattr(value, name, None) for name in names]
    return value if isinstance(value, list | tuple) else ()


class UnsetFields:
    """The fields of one map that no key has set so far, and the values that they keep."""

    def __init__(self, option: Schema) -> None:
        rules = option.get(RULES)
        self.rules = rules if isinstance(rules, Rules) else _NO_RULES
        provided = _call(option.get(_PROVIDED))
        self._inherited = provided if isinstance(provided, Mapping) else {}
        self.parts: Parts = {}
        if self.rules is not _NO_RULES and not isinstance(provided, Mapping):
            factory = option.get("default")
            if provided is None and factory is not self.rules.model:
                provided = _call(factory)
            self.parts = self.rules.split(provided) if provided is not None else {}

    @staticmethod
    def apply_to(option: Schema) -> bool:
        """Return whether a map's fields can have values other than their own plain defaults."""
        rules = option.get(RULES)
        return callable(option.get(_PROVIDED)) or (
            isinstance(rules, Rules)
            and bool("default" in option or rules.dependent or rules.read_sources)
        )

    def in_reading_order(self, children: dict[str, Any]) -> dict[str, Any]:
        """Move the fields whose defaults depend on other fields to the end."""
        last = {name: children[name] for name in self.rules.dependent if name in children}
        return {name: child for name, child in children.items() if name not in last} | last

    def take(self, name: str, subschema: Schema | bool, siblings: dict[str, Any]) -> Schema | bool:
        """Mark a field as set, and return its schema along with the value that it had.

        :param siblings: the fields that have been read so far.
        """
        keywords: dict[str, Any] = {}
        if names := next((names for names in self.parts if name in names), None):
            part = self.parts.pop(names)
            keywords["default"] = lambda: part
        elif name in self.rules.dependent:
            keywords["default"] = partial(self.rules.dependent[name], siblings | self.values())
        if self.rules.read_sources or name in self._inherited:
            keywords[_PROVIDED] = lambda: self._inherited.get(name, self._from_sources.get(name))
        return {"allOf": [subschema], **keywords} if keywords else subschema

    def values(self) -> dict[str, Any]:
        """Return the values to pass along with the keys."""
        return {names[0]: part for names, part in self.parts.items() if part is not UNAVAILABLE}

    def unavailable(self) -> list[str]:
        """Return the fields that keys still have to set."""
        return [names[0] for names, part in self.parts.items() if part is UNAVAILABLE]

    @cached_property
    def _from_sources(self) -> dict[str, Any]:
        return self.rules.read_sources() if self.rules.read_sources else {}


def _call(function: object) -> Any:
    # A factory is application code. If it fails, the keys may still supply every field.
    with suppress(Exception):
        return function() if callable(function) else None
    return None
