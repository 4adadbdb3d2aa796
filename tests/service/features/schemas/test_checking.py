"""Schema validation of single values and whole prefixes, including malicious input."""

import json
import re
import socket
import tracemalloc
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from jsonschema import ValidationError

from service.domain.commands import KvPut, SetSchema
from service.domain.effects import WriteRules
from service.features.schemas import checking, validation
from service.features.schemas.limits import TOO_COSTLY, Budget
from service.features.schemas.rows import Binding
from service.store.disk import engine, files
from tests.support.closed_port import CLOSED_ADDRESS
from tests.support.state_node import Node, entry

NUMBER = {"type": "integer", "maximum": 9}


def field(schema: object, **more: object) -> dict[str, Any]:
    """Build a schema with a single field, ``a``."""
    return {"properties": {"a": schema}, **more}


def judged(schema: object, key: str, value: bytes, seconds: float = 60) -> str:
    """Return the validation errors for a single value."""
    text = json.dumps(schema).encode()
    assert not checking.find_schema_error(text)
    binding = Binding(b"/", True, 1, text, checks_content=True)
    rules = checking.BoundSchemas(WriteRules(1, (b"/",)), {b"/": binding})
    with patch.object(checking, "WRITE_SECONDS", seconds):
        found = rules.check_each([(f"/{key}".encode(), value)]).errors
    return "; ".join(str(violation)[1:] for violation in found)


CONDITIONAL = {
    "properties": {"kind": {"type": "string"}},
    "if": {"properties": {"kind": {"const": "tcp"}}, "required": ["kind"]},
    "then": {"properties": {"port": NUMBER}, "required": ["port"]},
}
EITHER = {"type": ["array", "object"], "items": {"$ref": "#"}, "properties": {"0": {"$ref": "#"}}}
PATTERNS = {"patternProperties": {"^n": NUMBER, "^t": {"type": "string"}}}


@pytest.mark.parametrize(
    ("schema", "key", "value", "reason"),
    [
        (field({"allOf": [{"minimum": 2}, NUMBER]}), "a", b"1", "a must be at least 2"),
        ({"allOf": [field({"type": "number"}), field(NUMBER)]}, "a", b"5", ""),
        ({"allOf": [{"properties": {"b": {}}}, field(NUMBER)]}, "a", b"10", "a must be at most 9"),
        (
            field({"$ref": "#/$defs/a~1b", "minimum": 2}, **{"$defs": {"a/b": NUMBER}}),
            *("a", b"1", "a must be at least 2"),
        ),
        (field({"$ref": "#"}, type="object"), "a/a/a", b"1", "a/a/a must be a map in JSON"),
        (PATTERNS, "t", b"10", ""),
        (PATTERNS, "n", b"10", "n must be at most 9"),
        (PATTERNS, "x", b"\xff", ""),
        (PATTERNS | {"additionalProperties": False}, "x", b"", "x is not a known field"),
        (field(NUMBER, additionalProperties=False), "b/c", b"", "b is not a known field"),
        ({"additionalProperties": NUMBER}, "0", b"10", "0 must be at most 9"),
        (field(False), "a", b"1", "a is not allowed"),
        (field(False), "a/b", b"1", "a is not allowed"),
        (field(NUMBER, required=["b"], minProperties=2), "a", b"1", ""),
        (field(NUMBER, oneOf=[{"required": ["a"]}, {"required": ["b"]}]), "a", b"1", ""),
        (field({"type": "object", "required": ["b"]}), "a", b"{}", "a/b is missing"),
        (
            field({"type": "array", "prefixItems": [{}, NUMBER]}),
            "a/1",
            b"10",
            "a/1 must be at most 9",
        ),
        (field({"type": "array", "minItems": 2, "items": NUMBER}), "a/5", b"1", ""),
        (field({"type": "array", "uniqueItems": True}), "a", b"[1, true, {}]", ""),
        (
            field({"type": "array", "uniqueItems": True}),
            *("a", b"[[1], [1.0]]", "a must not contain duplicate items"),
        ),
        (
            field(CONDITIONAL | {"type": "object"}),
            *("a", b'{"kind": "tcp", "port": 10}', "a/port must be at most 9"),
        ),
        (CONDITIONAL, "kind", b"tcp", ""),
    ],
)
def test_single_value_is_checked_against_its_schema(
    schema: object, key: str, value: bytes, reason: str
) -> None:
    """Cross-field rules only apply within the value."""
    assert judged(schema, key, value) == reason


def test_draft_7_schema_with_tuples_ids_and_nested_definitions_is_enforced() -> None:
    pair = {"$id": "#/a", "items": [{"$ref": "#/definitions/net/port"}], "additionalItems": False}
    schema = field(pair, definitions={"net": {"port": NUMBER}})
    assert judged(schema, "a", b"[10, 1]") == "a/0 must be at most 9; a/1 is not allowed"


def doubling(keyword: str, levels: int = 14) -> dict[str, Any]:
    """Build a small schema that expands exponentially."""
    parts = {
        f"d{level}": {keyword: [{"$ref": f"#/$defs/d{level + 1}"}] * 9} for level in range(levels)
    }
    return field({"$ref": "#/$defs/d0"}, **{"$defs": parts | {f"d{levels}": NUMBER}})


@pytest.mark.parametrize(
    ("schema", "message"),
    [
        (b"[]", "must be a JSON object"),
        (b"[" * 50_000, "not valid JSON"),
        (b'{"maximum": 1e999}', "not valid JSON"),
        (b'{"title": "\\ud800"}', "not valid JSON"),
        (b'{"not":' * 40 + b"{}" + b"}" * 40, "levels"),
        ({"anyOf": [{}] * 2_000}, "subschemas"),
        ({"$ref": f"http://{CLOSED_ADDRESS}/schema"}, "must point within"),
        ({"$ref": "file:///etc/passwd"}, "must point within"),
        ({"$ref": "#/$defs/missing"}, "must point within"),
        ({"$ref": "#/default", "default": {"pattern": "(a+)+$"}}, "must point within"),
        ({"$ref": "#"}, "circular"),
        ({"if": {"not": {"$ref": "#"}}}, "circular"),
        (field({"$id": f"http://{CLOSED_ADDRESS}/", "$ref": "#"}), "$id"),
        ({"$dynamicRef": "#a"}, "not supported"),
        ({"unevaluatedProperties": False}, "not supported"),
        ({"items": [1]}, "must be a draft 2020-12 schema"),
        ({"required": [{"a": 1}]}, "list of names"),
        ({"maximum": "9"}, '"#/maximum" is invalid'),
        ({"pattern": "(?=a)"}, "RE2"),
        ({"patternProperties": {"(a{999}){999}": {}}}, "RE2"),
        (doubling("anyOf"), "too complex"),
        (doubling("allOf"), "too complex"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_invalid_schema_is_refused_and_validating_it_opens_no_socket(
    schema: object, message: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(socket, "socket")
    if message == "too complex":
        monkeypatch.setattr("service.features.schemas.parsing.BINDING_SECONDS", 0.1)
    text = schema if isinstance(schema, bytes) else json.dumps(schema).encode()
    assert message in checking.find_schema_error(text)


@pytest.mark.parametrize("draft", [{}, {"$schema": "http://json-schema.org/draft-07/schema#"}])
def test_patterns_never_use_pythons_regex_engine(
    draft: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """These inputs would cause catastrophic backtracking."""
    evil = "^(a+)+$"
    text = "a" * 100 + "!"
    schemas = [
        field({"pattern": evil, **draft}, **draft),
        {"patternProperties": {evil: {}}, "additionalProperties": False, **draft},
        {"propertyNames": {"pattern": evil, **draft}},
    ]
    monkeypatch.delattr(re, "search")
    for schema, key in zip(schemas, ("a", text, text), strict=True):
        (problem,) = validation.problems(
            json.dumps(schema).encode(), {key: text.encode()}, None, Budget(60)
        )
        assert "can't be checked" not in problem[1]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("schema", "key", "value"),
    [
        (EITHER, "0/" * 60 + "0", b""),
        ({}, "a/" * 5_000 + "a", b""),
        (field({"pattern": "[a-z]{900}!"}), "a", b"a" * 500_000),
        (field({"type": "array", "items": NUMBER}), "a", b"[" + b"1," * 250_000 + b"1]"),
    ],
    ids=["lists or maps", "deep", "long match", "many items"],
)
def test_value_that_is_too_costly_to_check_is_refused(
    schema: object, key: str, value: bytes
) -> None:
    assert judged(schema, key, value, seconds=0.05).endswith(TOO_COSTLY)


@pytest.mark.gate
def test_huge_or_deep_values_are_refused() -> None:
    assert judged(field(NUMBER), "a", b"0x" + b"f" * 100_000)
    assert judged(field(NUMBER), "a", b"9" * 100_000)
    assert judged(field({"type": "array"}), "a", b"[" * 100_000)
    assert judged(field({"items": {"$ref": "#/properties/a"}}), "a", b"[" * 600 + b"]" * 600)


class State:
    """Keys and schemas in a state machine."""

    def __init__(self, node: Node, directory: Path) -> None:
        self.node = node
        self.path = files.state_path(directory, node.machine.generation)

    def apply(self, *commands: Any) -> None:
        """Apply commands."""
        first = self.node.machine.applied_index + 1
        self.node.machine.apply(
            [(at, 1, entry(command)) for at, command in enumerate(commands, first)]
        )

    def bind(self, prefix: bytes, schema: object, enforce: bool = True) -> None:
        """Bind a schema."""
        self.apply(SetSchema(prefix, json.dumps(schema).encode(), enforce))

    def result(self, prefix: bytes, changes: dict[bytes, bytes | None]) -> list[list[str]]:
        """Return the errors and warnings for a change."""
        with closing(engine.open_reader(self.path)) as connection:
            verdict = checking.validate_change(connection, prefix, changes)
        return [list(map(str, found)) for found in verdict]


@pytest.fixture
def state(node: Node, tmp_path: Path) -> State:
    """An empty state at the latest feature level."""
    return State(node, tmp_path / "node")


def test_schema_check_validates_the_state_that_the_writes_and_deletions_would_produce(
    state: State,
) -> None:
    state.apply(KvPut(b"app/kind", b"tcp"), KvPut(b"app/port", b"1"))
    state.bind(b"app/", CONDITIONAL)
    assert state.result(b"app/", {b"app/port": b"2"}) == [[], []]
    assert state.result(b"app/", {b"app/port": b"10"}) == [["app/port must be at most 9"], []]
    assert state.result(b"app/", {b"app/port": None}) == [["app/port is missing"], []]
    assert state.result(b"app/", {b"app/port": None, b"app/kind": b"unix"}) == [[], []]
    assert state.result(b"other/", {b"other/port": b"10"}) == [[], []]


def test_schema_check_of_a_folder_ignores_violations_outside_that_folder(state: State) -> None:
    """The caller may not have permission to read those keys."""
    state.apply(KvPut(b"app/dev/a", b"bad"), KvPut(b"app/prod/b", b"1"))
    stage = field(NUMBER, type="object", required=["a"])
    state.bind(b"app/", {"additionalProperties": stage, "required": ["test"]})
    assert state.result(b"app/prod/", {b"app/prod/a": b"1"}) == [[], []]
    assert state.result(b"app/prod/", {b"app/prod/b": b"2"}) == [["app/prod/a is missing"], []]
    assert state.result(b"app/", {b"app/prod/a": b"1"})[0] == [
        "app/dev/a must be an integer",
        "app/test is missing",
    ]


def test_schema_of_a_longer_prefix_wins(state: State, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its keys still count as present, and an oversized prefix isn't read in full."""
    state.apply(KvPut(b"app/db/a", b"50"), KvPut(b"app/b", b"1"))
    state.bind(b"app/", {"properties": {"db": field(NUMBER)}, "required": ["db"]})
    state.bind(b"app/db/", field(NUMBER | {"maximum": 99}), enforce=False)
    changes: dict[bytes, bytes | None] = {b"app/b": b"2", b"app/db/a": b"100"}
    assert state.result(b"app/", changes) == [[], ["app/db/a must be at most 99"]]
    monkeypatch.setattr(checking, "KEYS_MAX", 1)
    assert state.result(b"app/", changes)[0] == [f"app/ {checking.TOO_LARGE}"]


@pytest.mark.parametrize("is_nested", [False, True])
def test_violation_is_still_reported_after_more_than_100_ignored_errors(
    state: State, is_nested: bool
) -> None:
    """The first 100 errors are ignored because they're under a longer prefix."""
    state.apply(*(KvPut(b"app/a/%d-" % number, b"50") for number in range(150)))
    schema = {"properties": {"a": {"type": "object", "additionalProperties": NUMBER}, "b": NUMBER}}
    state.bind(b"app/", {"anyOf": [schema]} if is_nested else schema)
    state.bind(b"app/a/", {})
    assert state.result(b"app/", {b"app/b": b"10"})[0]


@pytest.mark.parametrize("keyword", ["allOf", "anyOf", "oneOf"])
def test_a_check_stops_after_a_hundred_errors(keyword: str) -> None:
    """This includes errors collected within a schema alternative."""
    schema = field({keyword: [{"type": "array", "items": NUMBER}]})
    with patch("jsonschema._keywords.ValidationError", wraps=ValidationError) as created:
        assert "at most 9" in judged(schema, "a", json.dumps([10] * 300).encode())
    assert created.call_count <= 101


@pytest.mark.slow
def test_a_check_that_needs_too_much_memory_is_refused() -> None:
    """The value is valid and the time limit isn't reached."""
    assert judged(field({"type": "array"}), "a", b"[" + b"[]," * 2_000_000 + b"1]")


@pytest.mark.gate
def test_checking_a_deeply_nested_key_uses_bounded_memory() -> None:
    """Each level would keep its own copy of the rest of the key."""
    key = "a/" * 200_000 + "a"
    assert not judged({"type": "object"}, "a", b"1")
    tracemalloc.start()
    try:
        assert judged({"type": "object"}, key, b"1").endswith(TOO_COSTLY)
        assert checking.describe(Binding(b"", True, 1, b"{}"), key.encode()) == ("", "")
        assert tracemalloc.get_traced_memory()[1] < 30_000_000
    finally:
        tracemalloc.stop()
