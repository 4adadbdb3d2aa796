"""The rules from keys to fields (docs/live-settings.md), for every kind of model.

A JSON Schema says which type each field has. The rules turn keys into a document of these types.
The model or a validator then checks everything else, such as limits and missing fields. This module
needs only the standard library.
"""

import json
import math
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from kvorum.live.errors import Invalid

Schema = Mapping[str, Any]
Keys = Mapping[str, bytes]
"""Values by their keys, which are relative to a prefix."""

MISSING = "is missing"
WRONG_NAME = "has a name of the wrong type"
HIDDEN = "*"
"""Stands for a name within a JSON value, because such a name is a part of the value."""
FORMATS = {
    "date": "a date such as 2026-01-31",
    "date-time": "a time such as 2026-01-31T14:30:00Z",
    "time": "a time of day such as 14:30",
    "duration": "a duration such as 90, 1m30s or PT90S",
    "uuid": "a UUID",
    "uri": "a URL",
    "ipv4": "an IPv4 address",
    "ipv6": "an IPv6 address",
    "ipv4network": "an IPv4 network",
    "ipv6network": "an IPv6 network",
}
_TYPES: dict[str, tuple[tuple[type, ...], str]] = {
    "string": ((str, bytes), "text"),
    "integer": ((int,), "a whole number"),
    "number": ((int, float), "a number"),
    "boolean": ((bool,), "true or false"),
    "array": ((list,), "a list"),
    "object": ((dict,), "a map"),
    "null": ((type(None),), "empty"),
}
_BOOLEANS = {
    **dict.fromkeys(("true", "yes", "on", "1"), True),
    **dict.fromkeys(("false", "no", "off", "0"), False),
}
_POSITION = re.compile(r"0|[1-9][0-9]{0,8}")
_OCTAL = re.compile(r"[-+]?0[0-9_]+")
_SECONDS = {"ms": 0.001, "s": 1, "m": 60, "h": 3_600, "d": 86_400}
_AMOUNT = re.compile(r"([0-9]{1,15}(?:\.[0-9]{1,15})?)(ms|[smhd]|$)")


class Document(NamedTuple):
    """The content of some keys, and the keys that no field reads."""

    content: Any
    unknown: list[str]


def merge(layers: Iterable[Keys]) -> dict[str, bytes]:
    """Combine the keys of several prefixes. A later key replaces the same key and all keys below
    it. A later list replaces the whole earlier list. Later keys fill an earlier ``{}``.
    """
    merged: dict[str, bytes] = {}
    for layer in layers:
        lists = {key.removesuffix("/0") for key in with_folders(layer) if key.endswith("/0")}
        replaced = lists | layer.keys()
        merged = {
            key: value for key, value in merged.items() if replaced.isdisjoint(with_folders([key]))
        }
        for key in with_folders(layer):
            if merged.get(key) == b"{}":
                del merged[key]
        merged.update(layer)
    return merged


def read(schema: Schema, keys: Keys) -> Document:
    """Convert keys to a document with the types of a schema. A binary field gets ``bytes``.

    :raises Invalid: when a value does not have the type of its field.
    """
    found = _Reader(schema).read(schema, _Folder(None, dict(keys)), "")
    if found.problems:
        raise found.problems[0]
    return Document(found.value, sorted(found.unknown))


def misfit(root: Schema, schema: Schema, content: Any) -> tuple[int, int, int]:
    """Count the wrong, the missing and the unknown fields of a document, for a part of a schema."""
    return _Reader(root).read(schema, content, "").misfit()


def field_keys(schema: Schema) -> list[str]:
    """The keys of the fields, down to the third level. A model can contain itself."""
    return list(_Reader(schema).field_keys(schema, "", 3))


def below(key: str, name: object) -> str:
    """The key of a field or an item."""
    return f"{key}/{name}" if key else str(name)


def exists(keys: Keys, key: str) -> bool:
    """Whether a key exists, or is the folder of other keys."""
    return key in keys or any(one.startswith(f"{key}/") for one in keys)


def with_folders(keys: Iterable[str]) -> Iterator[str]:
    """Each key, after the folders that contain it: ``a``, ``a/b``, ``a/b/c``."""
    for key in keys:
        yield from (key[: slash.start()] for slash in re.finditer("/", key))
        yield key


class _Folder(NamedTuple):
    """The value of a key, if the key exists, and the keys below it."""

    own: bytes | None
    keys: dict[str, bytes]

    def children(self) -> dict[str, "_Folder"]:
        found: dict[str, _Folder] = {}
        for key, value in self.keys.items():
            name, slash, rest = key.partition("/")
            child = found.setdefault(name, _Folder(None, {}))
            if slash:
                child.keys[rest] = value
            else:
                found[name] = child._replace(own=value)
        return found

    def names(self, key: str) -> list[str]:
        return [key] * (self.own is not None) + [below(key, one) for one in self.keys]


@dataclass
class _Result:
    """A value, and how well it fits. Among the types of a union, the best fit wins."""

    value: Any = None
    problems: list[Invalid] = field(default_factory=list)
    missing: int = 0
    unknown: list[str] = field(default_factory=list)

    def misfit(self) -> tuple[int, int, int]:
        return len(self.problems), self.missing, len(self.unknown)

    def take(self, part: "_Result") -> Any:
        self.problems += part.problems
        self.missing += part.missing
        self.unknown += part.unknown
        return part.value


def _wrong(key: str, rule: str) -> _Result:
    return _Result(problems=[Invalid(key, rule)])


class _Reader:
    """Reads a node, which is either a :class:`_Folder` or a part of a JSON value."""

    def __init__(self, root: Schema) -> None:
        self._root = root

    def read(self, schema: Schema | bool, node: Any, key: str) -> _Result:
        options = list(self._options(schema))
        if not isinstance(node, _Folder):
            return self._best(options, node, key) or _wrong(key, _expected(options))
        containers = [one for one in options if one["type"] in {"array", "object"}]
        if node.own is None:
            rule = f"{_expected(options)}, not a folder of keys"
            found = [self._container(one, node, key) for one in containers]
            return min(found, key=_Result.misfit, default=_wrong(key, rule))
        if node.keys and containers:
            return _wrong(key, "must be either one key or a folder of keys, not both")
        result = self._text(options, node.own, key)
        result.unknown += [below(key, one) for one in node.keys]
        return result

    def field_keys(self, schema: Schema | bool, key: str, levels: int) -> Iterator[str]:
        for option in self._options(schema) if levels else ():
            for name, part in option.get("properties", {}).items():
                yield below(key, name)
                yield from self.field_keys(part, below(key, name), levels - 1)

    def _options(self, schema: Schema | bool) -> Iterator[Schema]:
        """The alternatives that a schema allows, each with exactly one type."""
        if isinstance(schema, bool):
            schema = {}
        if "$ref" in schema:
            target = self._root
            for name in schema["$ref"].split("/")[1:]:
                target = target[name]
            yield from self._options(target)
        elif "type" not in schema and (
            parts := schema.get("anyOf") or schema.get("oneOf") or schema.get("allOf")
        ):
            for part in parts:
                yield from self._options(part)
        else:
            if "const" in schema:
                schema = {**schema, "enum": [schema["const"]]}
            names = schema.get("type", list(_TYPES))
            for name in [names] if isinstance(names, str) else names:
                if "enum" not in schema or any(_is(name, one) for one in schema["enum"]):
                    yield {**schema, "type": name}

    def _text(self, options: list[Schema], value: bytes, key: str) -> _Result:
        if not value and any(one["type"] == "null" for one in options):
            return _Result(None)
        if any(one.get("format") == "binary" for one in options):
            return _Result(value)
        try:
            text = value.decode()
        except UnicodeDecodeError:
            return _wrong(key, "must be text in UTF-8")
        found = (self._best(options, meaning, key) for meaning in _meanings(text))
        if result := next(filter(None, found), None):
            return result
        is_json = any(one["type"] in {"array", "object"} for one in options)
        example = ', such as ["a", "b"] or [1, 2]' * any(one["type"] == "array" for one in options)
        return _wrong(key, _expected(options) + " in JSON" * is_json + example)

    def _best(self, options: list[Schema], value: Any, key: str) -> _Result | None:
        """Read a JSON value. Return None if no option has its type."""
        found = []
        for option in options:
            if isinstance(value, list | dict):
                if _is(option["type"], value):
                    found.append(self._container(option, value, key))
            elif _is(option["type"], scalar := _adapted(option, value)) and (
                scalar in option.get("enum", [scalar])
            ):
                found.append(_Result(scalar))
        return min(found, key=_Result.misfit, default=None)

    def _container(self, schema: Schema, node: Any, key: str) -> _Result:
        if schema["type"] == "object":
            return self._map(schema, node, key)
        if isinstance(node, _Folder):
            children = node.children()
            if not all(map(_POSITION.fullmatch, children)):
                return _wrong(key, "must be a list, whose keys are named 0, 1, 2 and so on")
            items = sorted((int(name), child) for name, child in children.items())
        else:
            items = list(enumerate(node))
        fixed, result = schema.get("prefixItems", []), _Result([])
        is_tuple = fixed and schema.get("minItems") == schema.get("maxItems") == len(fixed)
        if is_tuple and len(items) != len(fixed):
            return _wrong(key, f"must have {len(fixed)} items")
        for place, (name, item) in enumerate(items):
            inner = fixed[place] if place < len(fixed) else schema.get("items", {})
            result.value.append(result.take(self.read(inner, item, below(key, name))))
        return result

    def _map(self, schema: Schema, node: Any, key: str) -> _Result:
        known, result = schema.get("properties", {}), _Result({})
        others = schema.get("additionalProperties", "properties" not in schema)
        others = next(iter(schema.get("patternProperties", {}).values()), others)
        is_folder = isinstance(node, _Folder)
        if not is_folder:
            children = node
        elif known or any(one["type"] in {"array", "object"} for one in self._options(others)):
            children = node.children()
        else:  # the values have no parts, so a slash belongs to a name, as in "/api/v1"
            children = {name: _Folder(value, {}) for name, value in node.keys.items()}
        for name, child in children.items():
            inner = below(key, name if is_folder or name in known else HIDDEN)
            if name in known or others is not False:
                result.value[name] = result.take(self.read(known.get(name, others), child, inner))
            else:
                result.unknown += child.names(inner) if is_folder else [inner]
        for name in schema.get("required", ()):
            if name not in children:
                result.missing += 1
                # A folder without keys does not exist, but the nested model may have defaults.
                options = list(self._options(known.get(name, {})))
                if len(options) == 1 and "properties" in options[0]:
                    result.value[name] = {}
        return result


def _is(name: str, value: Any) -> bool:
    return type(value) in _TYPES[name][0] and (type(value) is not float or math.isfinite(value))


def _meanings(text: str) -> Iterator[Any]:
    """What a text can mean, in the order of preference. An import keeps the spelling of its file,
    so the spellings of YAML, TOML and ``.env`` files count, too.
    """
    yield text
    yield (text := text.strip())
    with suppress(ValueError, RecursionError):
        yield json.loads(text)
    if text.lower() in _BOOLEANS:
        yield _BOOLEANS[text.lower()]
    if text.isascii() and not _OCTAL.fullmatch(text):  # 010 is 8 or 10, depending on the format
        with suppress(ValueError):
            yield int(text, 0)
        with suppress(ValueError):
            yield float(text)


def _adapted(schema: Schema, value: Any) -> Any:
    """Convert another spelling of a value to the one that the schema expects."""
    if schema["type"] == "integer" and isinstance(value, float) and value.is_integer():
        return int(value)
    if schema.get("format") == "duration" and type(value) in {str, int, float}:
        text = str(value).strip()
        if 0 < len(text) < 100 and not _AMOUNT.sub("", text):
            parts = _AMOUNT.findall(text)
            return f"PT{sum(float(number) * _SECONDS[unit or 's'] for number, unit in parts):f}S"
    return value


def _expected(options: list[Schema]) -> str:
    words: list[str] = []
    for one in options:
        if "enum" in one:
            words += [json.dumps(value, ensure_ascii=False) for value in one["enum"]]
        else:
            words.append(FORMATS.get(one.get("format", ""), _TYPES[one["type"]][1]))
    *others, last = dict.fromkeys(words or ["absent"])
    return f"must be {', '.join(others)} or {last}" if others else f"must be {last}"
