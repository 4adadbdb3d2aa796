"""Predicts an application's settings by calling its class, without any of kvorum's parsing."""

from contextlib import suppress
from dataclasses import dataclass, field
from typing import Annotated, Any

from pydantic import BaseModel, Field, field_validator, model_validator
from pydantic_settings import BaseSettings, NoDecode

Changes = dict[str, str | None]
"""New text by full key name, with None for a deletion."""
Texts = dict[str, str]
"""Text by name, once the prefixes have been merged."""

_FLAG = {"true": True, "false": False}
_ORDINARY = {"debug": _FLAG, "enable_search": _FLAG, "pool": {"1": 1, "8": 8, "20": 20}}
MEANINGS: dict[str, dict[str, Any]] = _ORDINARY | {
    "region": {"eu": "eu", "us": "us"},
    "db/host": {"a": "a", "b": "b"},
    "hosts": {"a": "a", "a,b": "a,b", '["b", "c"]': ["b", "c"]},
}
"""The well-formed texts for each field, and the constructor argument that each one stands for."""
TOO_LARGE, UNREACHABLE, TYPO = "500", "13", "5O"
"""Values of ``pool`` that a validator, a callback, and the parser reject."""
FOREIGN = {
    "enable_search_v2": _FLAG,
    "web_debug": _FLAG,
    "DEBUG": _FLAG,
    "db_host": ["c"],
    "color": ["red"],
}
"""The keys of other programs and releases, most of which resemble a field."""


@dataclass
class PlainDb:
    """A nested dataclass with a derived field."""

    host: str = "localhost"
    url: str = ""

    def __post_init__(self) -> None:
        self.url = self.url or f"pg://{self.host}"


@dataclass
class Flags:
    """A dataclass whose validator doesn't say which key it rejects."""

    debug: bool = False
    enable_search: bool = False
    pool: int = 4
    db: PlainDb = field(default_factory=lambda: PlainDb())  # noqa: PLW0108 - hides the class

    def __post_init__(self) -> None:
        if self.pool > 32:
            raise ValueError("too large")


@dataclass
class Required:
    """A dataclass with a field that has no default."""

    region: str
    debug: bool = False
    pool: int = 4


class Db(BaseModel):
    """A nested Pydantic model with a derived field."""

    host: str = "localhost"
    url: str = ""

    @model_validator(mode="after")
    def derive(self) -> "Db":
        """Build the URL from the host."""
        self.url = self.url or f"pg://{self.host}"
        return self


class Typed(BaseModel):
    """A Pydantic model."""

    debug: bool = False
    enable_search: bool = False
    pool: int = Field(4, le=32)
    db: Db = Db()


class Environment(BaseSettings, env_prefix="MODEL_TEST_"):
    """A pydantic-settings class, which ignores the case of its keys."""

    debug: bool = False
    enable_search: bool = False
    pool: int = Field(4, le=32)
    hosts: Annotated[list[str], NoDecode] = []

    @field_validator("hosts", mode="before")
    @classmethod
    def split(cls, value: Any) -> Any:
        """Accept a comma-separated list."""
        return value.split(",") if isinstance(value, str) else value


CLASSES = Flags, Typed, Environment, Required


def is_reachable(value: Any) -> bool:
    """Return whether the application's callback accepts these settings."""
    return bool(value.pool != int(UNREACHABLE))


class Store:
    """The keys that the cluster should hold.

    :ivar history: the class's instance after each change, or None where the keys were invalid.
    :ivar texts: the merged keys after each change, or None where a prefix was wiped.
    """

    def __init__(self, cls: type, prefixes: list[str], *, allow_empty: bool) -> None:
        self.cls = cls
        self.prefixes = prefixes
        self.allow_empty = allow_empty
        self.fields = [it for it in MEANINGS if it.partition("/")[0] in cls.__annotations__]
        self.keys: dict[str, str] = {}
        self.history: list[Any] = []
        self.texts: list[Texts | None] = []
        self._required = set() if allow_empty else set(prefixes)

    def record(self, changes: Changes, *, is_wipe: bool = False) -> None:
        """Note a change that the cluster has made.

        :param is_wipe: whether it's a raw delete of several keys, which mustn't empty a prefix.
        """
        self.keys = self._with(changes)
        touched = {it for it in self.prefixes if any(key.startswith(it) for key in changes)}
        is_suspect = is_wipe and not self.allow_empty
        self._required = self._required | touched if is_suspect else self._required - touched
        self.history.append(self.build({}))
        self.texts.append(self.merge({}))

    def merge(self, changes: Changes) -> Texts | None:
        """Return the stored keys with ``changes`` by name, or None if a prefix was wiped."""
        keys = self._with(changes)
        if not all(_layer(keys, prefix) for prefix in self._required):
            return None
        return {name: text for it in self.prefixes for name, text in _layer(keys, it).items()}

    def build(self, changes: Changes) -> Any:
        """Return the instance for the stored keys with ``changes``, or None if they're invalid."""
        keys = self._with(changes)
        if self.merge(changes) is None:
            return None
        numbers = {text: int(text) for text in (TOO_LARGE, UNREACHABLE)}
        meanings = MEANINGS | {"pool": MEANINGS["pool"] | numbers}
        with suppress(KeyError, TypeError, ValueError):
            arguments = {name: meanings[name][text] for name, (text,) in self._texts(keys).items()}
            if "db/host" in arguments:
                arguments["db"] = self.cls.__annotations__["db"](host=arguments.pop("db/host"))
            return self.cls(**arguments)
        return None

    def latest_valid(self) -> Any:
        """Return the settings that a new process starts with, if it starts."""
        return next(filter(None, reversed(self.history)))

    def outcomes(self, held: Any, since: int) -> list[Any]:
        """Return what a process may run, given that it ran ``held`` after ``since`` changes.

        There are several answers only if it started with values that its callback would reject.
        It keeps those if it skips the changes that went away from them and back.
        """
        found = []
        for value in filter(None, reversed(self.history[since:])):
            if is_reachable(value):
                return [*found, value]
            if value == held:
                found.append(value)
        return [held]

    def is_misnamed(self) -> bool:
        """Return whether no key sets a field, but one differs only in case or punctuation."""
        names = (name for prefix in self.prefixes for name in _layer(self.keys, prefix))
        spellings = (name.lower().replace("db_", "db/") for name in names)
        return not self._texts(self.keys) and any(it in self.fields for it in spellings)

    def repairs(self) -> Changes:
        """Return changes that make the keys acceptable to both the class and its callback."""
        changes: Changes = {f"{it}color": "red" for it in self.prefixes}
        for prefix in self.prefixes:
            for name in _layer(self.keys, prefix):
                if name.lower() in _ORDINARY:
                    changes[prefix + name] = next(iter(MEANINGS[name.lower()]))
        return changes | ({f"{self.prefixes[0]}region": "eu"} if self.cls is Required else {})

    def _with(self, changes: Changes) -> dict[str, str]:
        return {key: text for key, text in (self.keys | changes).items() if text is not None}

    def _texts(self, keys: dict[str, str]) -> dict[str, set[str]]:
        """Return each field's texts. It has two if one prefix spells its key in two ways."""
        fold = str.lower if issubclass(self.cls, BaseSettings) else str
        merged: dict[str, set[str]] = {}
        for prefix in self.prefixes:
            layer: dict[str, set[str]] = {}
            for name, text in _layer(keys, prefix).items():
                layer.setdefault(fold(name), set()).add(text)
            merged |= layer
        return {name: texts for name, texts in merged.items() if name in self.fields}


def _layer(keys: dict[str, str], prefix: str) -> dict[str, str]:
    return {key.removeprefix(prefix): text for key, text in keys.items() if key.startswith(prefix)}
