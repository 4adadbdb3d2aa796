"""Reads keys the way that a pydantic-settings class reads environment variables."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from kvorum.formats.layers import merge
from kvorum.formats.values import escape, unescape
from kvorum.live.errors import Invalid
from kvorum.live.models import fields
from kvorum.live.models.fields import Keys, Schema


class EnvNames:
    """Matches stored keys to *field keys*, which are spelled like the fields that they set.

    For example, ``APP_PORT`` has the field key ``port`` if the class's ``env_prefix`` is ``APP_``.
    """

    def __init__(self, schema: Schema, config: Mapping[str, Any]) -> None:
        self._reader = fields.Reader(schema)
        self._config = config
        self._normalize: Callable[[str], str] = str if config["case_sensitive"] else str.lower
        self._delimiter = config["env_nested_delimiter"] or "/"
        self._none = (config.get("env_parse_none_str") or "").encode()
        field_keys = fields.field_keys(schema)
        self._by_spelling = {
            self._normalize(prefix + spelling): key
            for key in field_keys
            for prefix in ("", config["env_prefix"])
            for spelling in (key, key.replace("/", self._delimiter))
        }
        self._field_keys = set(field_keys)
        self._dicts = {
            spelling + self._normalize(self._delimiter): key
            for spelling, key in self._by_spelling.items()
            if any("properties" not in option for option in self._options(key, "object"))
        }

    def merge(self, layers: Iterable[Keys]) -> Keys:
        """Merge layers by the fields that their keys set, and keep the keys' stored spelling."""
        grouped = [self._group(layer) for layer in layers]
        latest = {name: keys for layer in grouped for name, keys in layer.items()}
        merged = merge(
            {name: next(iter(keys.values())) for name, keys in layer.items()} for layer in grouped
        )
        return {key: value for name in merged for key, value in latest[name].items()}

    def rename(self, keys: Keys) -> tuple[Keys, dict[str, str]]:
        """Return the values and the stored keys, both by field key.

        :raises Invalid: if two keys give one field different values.
        """
        values, stored = {}, {}
        for name, spellings in self._group(keys).items():
            (key, value), *others = spellings.items()
            for other_key, other_value in others:
                if bytes(other_value) != bytes(value):
                    raise Invalid(other_key, f"sets the same field as {key}; delete one of them")
            is_none = self._none and value == self._none and self._options(name, "null")
            values[name], stored[name] = b"" if is_none else value, key
        return values, stored

    def field_key(self, key: str) -> str:
        """Return the field key for a stored key, or the key itself if it matches no field."""
        path = key
        while path:
            if path in self._field_keys:
                return key
            if name := self._by_spelling.get(self._normalize(path)):
                return name + key.removeprefix(path)
            path = path.rpartition("/")[0]
        normalized = self._normalize(key)
        if start := max(filter(normalized.startswith, self._dicts), key=len, default=None):
            name = self._dicts[start]
            splits = (self._config.get("env_nested_max_split") or 0) - name.count("/") - 1
            parts = normalized.removeprefix(start).split(self._normalize(self._delimiter), splits)
            return "/".join([name, *map(escape, parts)])
        return key

    def _group(self, keys: Keys) -> dict[str, dict[str, bytes]]:
        """Group keys by field key, leaving out the ones that ``env_ignore_empty`` skips."""
        groups: dict[str, dict[str, bytes]] = {}
        ignores_empty = self._config.get("env_ignore_empty")
        for key, value in keys.items():
            name = self.field_key(key)
            # YAML's null is stored as an empty value too, but not under a variable's name.
            if ignores_empty and value == b"" and (key != name or not self._options(name, "null")):
                continue
            groups.setdefault(name, {})[key] = value
        return groups

    def _options(self, name: str, kind: str) -> list[Schema]:
        """Return the ways in which the field key ``name`` can have the JSON type ``kind``."""
        reader = self._reader
        options = reader.options(reader.root)
        for segment in map(unescape, name.split("/")):
            containers = (option for option in options if option["type"] in {"object", "array"})
            subschemas = (reader.field_schema(option, segment) for option in containers)
            options = [option for part in subschemas for option in reader.options(part or True)]
        return [option for option in options if option["type"] == kind]
