"""Finds the keys that schemas mark as secret, with ``writeOnly`` or the format ``password``.

The CLI and the web UI mask their values. When in doubt, a key counts as secret: conditions are
not evaluated, and a rule for unnamed properties or items applies to all of them.
"""

import json
from collections.abc import Iterator, Sequence
from typing import Any
from urllib.parse import unquote

from kvorum.formats.secrets import KeyPattern
from kvorum.formats.values import escape, unescape

PARTS_MAX = 5_000
CHARACTERS_MAX = 8_000
"""If a schema exceeds these limits on subschemas or pattern length, all of its keys are secret."""
SCANNED_CHARACTERS_MAX = 250_000
"""A similar limit on the total length of the ``$ref`` strings and property names visited."""
_SAME_KEY_KEYWORDS = ("allOf", "anyOf", "oneOf", "then", "else", "contentSchema")
_CHILD_KEYWORDS = (
    *("additionalProperties", "unevaluatedProperties"),
    *("items", "prefixItems", "contains", "unevaluatedItems"),
)


def secret_patterns(schema: bytes) -> tuple[KeyPattern, ...]:
    """Return patterns for a schema's secret keys, relative to its prefix.

    An invalid or oversized schema yields just the empty pattern, which matches every key.
    """
    result: dict[KeyPattern, None] = {}
    characters = 0
    scanned = 0
    try:
        root = json.loads(schema)
        for count, (pattern, is_secret, cost) in enumerate(_walk(root, root, (), ())):
            scanned += cost
            if is_secret:
                result[pattern] = None
                characters += len(str(pattern))
            if count > PARTS_MAX or characters > CHARACTERS_MAX or scanned > SCANNED_CHARACTERS_MAX:
                return ((),)
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        return ((),)
    return tuple(result)


def dropped_secrets(old_schema: object, new_schema: object) -> list[KeyPattern]:
    """Return the patterns that only the old schema marks as secret."""
    kept = secret_patterns(json.dumps(new_schema).encode())
    old = secret_patterns(json.dumps(old_schema).encode())
    return [pattern for pattern in old if pattern not in kept and () not in kept]


def with_secrets(schema: dict[str, Any], patterns: Sequence[KeyPattern]) -> dict[str, Any]:
    """Return a schema that also marks ``patterns`` as secret, but validates the same way."""
    marks = []
    for pattern in patterns:
        mark: dict[str, Any] = {"writeOnly": True}
        for name in reversed(pattern):
            if name is None:
                mark = {"additionalProperties": mark}
            else:
                mark = {"properties": {unescape(name): mark}}
        marks.append(mark)
    # Masking ignores conditions, whereas parsing and validation never enter this branch.
    branch = {"$comment": "Secrets from earlier schemas", "if": False, "then": {"allOf": marks}}
    return schema | {"allOf": [*schema.get("allOf", ()), branch]}


def _walk(
    root: Any, subschema: Any, pattern: KeyPattern, visited_refs: tuple[str, ...]
) -> Iterator[tuple[KeyPattern, bool, int]]:
    """Yield (key pattern, is secret, cost) for each subschema.

    The cost is the combined length of the subschema's property name and ``$ref``.
    """
    name_length = len(pattern[-1] or "") if pattern else 0
    if not isinstance(subschema, dict):
        yield pattern, False, name_length
        return
    reference = subschema.get("$ref")
    is_recursive = reference in visited_refs
    is_secret = (
        is_recursive or subschema.get("writeOnly") is True or subschema.get("format") == "password"
    )
    yield pattern, is_secret, name_length + len(reference or "")
    if is_secret:
        return
    if reference:
        yield from _walk(root, _target(root, reference), pattern, (*visited_refs, reference))
    for step, child in _subschemas(subschema):
        yield from _walk(root, child, (*pattern, *step), visited_refs)


def _subschemas(subschema: dict[str, Any]) -> Iterator[tuple[KeyPattern, Any]]:
    for keyword in (*_SAME_KEY_KEYWORDS, *_CHILD_KEYWORDS):
        argument = subschema.get(keyword, [])
        for child in argument if isinstance(argument, list) else [argument]:
            yield () if keyword in _SAME_KEY_KEYWORDS else (None,), child
    yield from (((), child) for child in subschema.get("dependentSchemas", {}).values())
    yield from (((None,), child) for child in subschema.get("patternProperties", {}).values())
    yield from (((escape(name),), child) for name, child in subschema.get("properties", {}).items())


def _target(root: Any, reference: str) -> Any:
    """Follow a JSON Pointer (RFC 6901)."""
    for token in unquote(reference).split("/")[1:]:
        name = token.replace("~1", "/").replace("~0", "~")
        root = root[int(name) if isinstance(root, list) else name]
    return root
