"""Which keys a schema marks as secret."""

import json
from typing import Any

import pytest

from kvorum.formats.schema_secrets import secret_patterns
from kvorum.formats.secrets import KeyPattern

SECRET = {"writeOnly": True}
LONG_NAME = "a" * 30_000
DOUBLING = {str(level): {"allOf": [{"$ref": f"#/$defs/{level + 1}"}] * 2} for level in range(50)}


@pytest.mark.parametrize(
    ("schema", "patterns"),
    [
        ({"properties": {"a/b": SECRET, "size": {"writeOnly": False}}}, [("a~2Fb",)]),
        ({"properties": {"pin": {"anyOf": [True, {"format": "password"}]}}}, [("pin",)]),
        ({"items": {"$ref": "#/$defs/a"}, "$defs": {"a": SECRET}}, [(None,)]),
        ({"patternProperties": {"^a": {"properties": {"pin": SECRET}}}}, [(None, "pin")]),
        ({"properties": {"data": {"contentSchema": {"items": SECRET}}}}, [("data", None)]),
        ({"properties": {"next": {"$ref": "#"}}}, [("next", "next")]),
        ({"$ref": "#/$defs/0", "$defs": DOUBLING | {"50": {}}}, [()]),
        ({"properties": 7}, [()]),
    ],
)
def test_secret_annotations_are_found_with_bounded_work(
    schema: Any, patterns: list[KeyPattern]
) -> None:
    """Keys count as secret if the schema is cyclic, too expensive, or invalid."""
    assert list(secret_patterns(json.dumps(schema).encode())) == patterns


@pytest.mark.parametrize(
    "part", [{"$ref": f"#/$defs/{LONG_NAME}"}, {"properties": {LONG_NAME: True}}]
)
def test_long_references_and_names_count_on_every_visit(part: dict[str, Any]) -> None:
    """A schema can't multiply the cost of a long string by referring to it repeatedly."""
    definitions = {LONG_NAME: {}, "part": part}
    for visits, patterns in ((1, []), (41, [()])):
        schema = {"$defs": definitions, "allOf": [{"$ref": "#/$defs/part"}] * visits}
        assert list(secret_patterns(json.dumps(schema).encode())) == patterns
