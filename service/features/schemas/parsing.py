"""JSON Schema parser that rejects anything we can't evaluate safely."""

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple

from jsonschema import Draft202012Validator, FormatChecker, SchemaError

from kvorum.formats.json_source import reject_constant
from kvorum.live.models.options import Options, resolve
from service.domain.quoting import quote_short
from service.features.schemas.content import parser_for
from service.features.schemas.limits import Budget, TooCostly, compile_pattern

PARTS_MAX = 2_000
DEPTH_MAX = 32
BINDING_SECONDS = 5.0

_SCHEMA_MAP_KEYWORDS = (
    "properties",
    "patternProperties",
    "dependentSchemas",
    "$defs",
    "definitions",
)
_SCHEMA_LIST_KEYWORDS = ("allOf", "anyOf", "oneOf", "prefixItems")
_SINGLE_SCHEMA_KEYWORDS = (
    *("additionalProperties", "propertyNames", "items", "contains", "contentSchema"),
    *("not", "if", "then", "else"),
)
# Keywords that apply their subschemas to the value itself rather than to its children.
_IN_PLACE_KEYWORDS = frozenset(
    {"allOf", "anyOf", "oneOf", "not", "if", "then", "else", "dependentSchemas"}
)
_REPLACEMENTS = {
    "$dynamicRef": "$ref",
    "$recursiveRef": "$ref",
    "dependencies": "dependentRequired or dependentSchemas",
    "unevaluatedItems": "items",
    "unevaluatedProperties": "additionalProperties",
}


class InvalidSchema(ValueError):
    """The schema is invalid, or is not supported. The message gives the reason."""


class Parsed(NamedTuple):
    """A schema that is safe to evaluate.

    :ivar parts: the root and all subschemas, each with its JSON pointer, such as ``#/items``.
    :ivar names: the declared property names. Errors may only show these, because other names in a
        value could be secret.
    """

    root: dict[str, Any]
    parts: list[tuple[str, dict[str, Any]]]
    names: frozenset[str]


def parse(text: bytes, *, checks_content: bool = False) -> Parsed:
    """Parse a JSON Schema and check that it's safe to evaluate.

    For full validation against the metaschema, use :func:`find_schema_error`.

    :param checks_content: enforce ``contentMediaType`` instead of treating it as an annotation.
    :raises InvalidSchema: if the schema is malformed or unsafe.
    """
    try:
        root = json.loads(text.decode(), parse_constant=reject_constant)
        # Re-encoding raises on lone surrogates and on numbers that overflowed to infinity.
        json.dumps(root, ensure_ascii=False, allow_nan=False).encode()
    except (ValueError, RecursionError) as error:
        raise InvalidSchema(f"it is not valid JSON: {str(error)[:200]}") from None
    if not isinstance(root, dict):
        raise InvalidSchema("it must be a JSON object")
    root.pop("$id", None)
    subschemas: list[tuple[str, dict[str, Any]]] = []
    _collect(root, "#", 0, subschemas)
    _collect_nested_definitions(root, subschemas)
    pointers = {id(subschema): pointer for pointer, subschema in subschemas}
    finished: set[int] = set()
    for _, subschema in subschemas:
        _check_references(root, subschema, pointers, [], finished)
        is_readable = (
            parser_for(subschema.get("contentMediaType")) and "contentEncoding" not in subschema
        )
        if checks_content and is_readable:
            # Without a type, values such as 5 or {} wouldn't be read as strings and would always
            # pass.
            subschema.setdefault("type", "string")
        elif isinstance(
            subschema.get("contentMediaType"), str
        ):  # the metaschema rejects other types
            del subschema["contentMediaType"]
    names = {name for _, subschema in subschemas for name in subschema.get("properties", ())}
    return Parsed(root, subschemas, frozenset(names))


def find_schema_error(text: bytes, budget: Budget) -> str:
    """Return why a schema is invalid or unsupported, or an empty string if it's usable."""
    try:
        _validate_schema(text, budget)
    except InvalidSchema as error:
        return str(error)
    except RecursionError:
        return "it is nested too deeply"
    return ""


def _validate_schema(text: bytes, budget: Budget) -> None:
    parsed = parse(text)
    try:
        Draft202012Validator.check_schema(parsed.root, FormatChecker(formats=()))
    except SchemaError as error:
        pointer = quote_short("/".join(["#", *map(str, error.absolute_path)]))
        raise InvalidSchema(
            f"{pointer} is invalid in draft 2020-12: {error.message[:200]}"
        ) from None
    options = Options(parsed.root, budget.spend)
    for pointer, subschema in parsed.parts:
        try:
            options(subschema)
            value_patterns = [subschema["pattern"]] if "pattern" in subschema else []
            for pattern in (*value_patterns, *subschema.get("patternProperties", ())):
                budget.spend()
                compile_pattern(pattern)
        except (TooCostly, RecursionError):
            raise InvalidSchema(f"{quote_short(pointer)} is too complex") from None
        except ValueError as error:
            problem = f"a pattern at {quote_short(pointer)} is not supported by RE2"
            raise InvalidSchema(f"{problem}: {str(error)[:200]}") from None


def _subschemas(subschema: dict[str, Any]) -> Iterator[tuple[str, Any, Any]]:
    """Yield (keyword, container, name) for each direct subschema, which is ``container[name]``."""
    for keyword, value in subschema.items():
        if keyword in _SINGLE_SCHEMA_KEYWORDS:
            yield keyword, subschema, keyword
        elif keyword in _SCHEMA_MAP_KEYWORDS or keyword in _SCHEMA_LIST_KEYWORDS:
            if not isinstance(value, dict if keyword in _SCHEMA_MAP_KEYWORDS else list):
                expected = "an object" if keyword in _SCHEMA_MAP_KEYWORDS else "a list"
                raise InvalidSchema(f"{keyword} must be {expected}")
            names = value if keyword in _SCHEMA_MAP_KEYWORDS else range(len(value))
            yield from ((keyword, value, name) for name in names)


def _collect(
    subschema: Any, pointer: str, depth: int, subschemas: list[tuple[str, dict[str, Any]]]
) -> None:
    if not isinstance(subschema, dict):
        raise InvalidSchema(f"{quote_short(pointer)} must be a draft 2020-12 schema")
    if depth > DEPTH_MAX or len(subschemas) == PARTS_MAX:
        raise InvalidSchema(f"it has more than {DEPTH_MAX} levels or {PARTS_MAX} subschemas")
    _check_keywords(subschema, pointer)
    if isinstance(subschema.get("items"), list):  # draft 7 tuple syntax
        subschema["prefixItems"] = subschema["items"]
        subschema["items"] = subschema.pop("additionalItems", True)
    subschemas.append((pointer, subschema))
    # "$schema" would make jsonschema switch to a stock validator without our limits.
    subschema.pop("$schema", None)
    for keyword, container, name in _subschemas(subschema):
        if isinstance(container[name], bool):
            if keyword == "additionalProperties":
                continue
            # Expand boolean schemas, because jsonschema doesn't report which key failed `false`.
            container[name] = {} if container[name] else {"not": {}}
        child_pointer = f"{pointer}/{keyword}" + ("" if container is subschema else f"/{name}")
        _collect(container[name], child_pointer[:300], depth + 1, subschemas)


def _collect_nested_definitions(root: Any, subschemas: list[tuple[str, dict[str, Any]]]) -> None:
    """Collect subschemas that are referenced at nested paths like ``#/definitions/net/port``."""
    for _, part in subschemas:  # also visits the subschemas that _collect() appends
        reference = str(part.get("$ref"))
        target = _target(root, part)
        is_definition = reference.startswith(("#/definitions/", "#/$defs/"))
        if (
            is_definition
            and isinstance(target, dict)
            and all(target is not subschema for _, subschema in subschemas)
        ):
            _collect(target, reference[:300], 1, subschemas)
            root.setdefault("$defs", {})[reference] = target  # so that the metaschema checks it


def _target(root: dict[str, Any], subschema: dict[str, Any]) -> Any:
    """Resolve the ``$ref`` in ``subschema``, or return None if it has no target."""
    if f"{subschema.get('$ref')}/".startswith("#/"):
        with suppress(LookupError, ValueError):
            return resolve(root, subschema["$ref"])
    return None


def _check_keywords(subschema: dict[str, Any], pointer: str) -> None:
    for keyword in subschema.keys() & _REPLACEMENTS:
        raise InvalidSchema(f"{keyword} is not supported; use {_REPLACEMENTS[keyword]}")
    # Unless an $id is just a fragment, it changes the base URI of the references inside it.
    if not str(subschema.pop("$id", "#")).startswith("#") and '"$ref"' in json.dumps(subschema):
        raise InvalidSchema(
            f"{quote_short(pointer)} has an $id and contains a $ref; remove the $id"
        )
    # The metaschema requires these lists to be unique. jsonschema checks that by comparing
    # non-string items pairwise, which can take minutes, so reject such items first.
    dependencies = subschema.get("dependentRequired")
    lists = [
        subschema.get("required"),
        subschema.get("type"),
        *(dependencies.values() if type(dependencies) is dict else ()),
    ]
    if any(type(name) is not str for names in lists if type(names) is list for name in names):
        raise InvalidSchema(f"{quote_short(pointer)} has a non-string item in a list of names")


def _check_references(
    root: dict[str, Any],
    subschema: Any,
    pointers: dict[int, str],
    path: list[int],
    finished: set[int],
) -> None:
    """Reject a ``$ref`` that is dangling, or that loops without descending into the value."""
    if id(subschema) in finished:
        return
    pointer = quote_short(pointers[id(subschema)])
    if id(subschema) in path:
        raise InvalidSchema(f"{pointer} has a circular reference")
    if len(path) > DEPTH_MAX:
        raise InvalidSchema(f"{pointer} is nested in over {DEPTH_MAX} references or combinators")
    successors = [
        container[name]
        for keyword, container, name in _subschemas(subschema)
        if keyword in _IN_PLACE_KEYWORDS
    ]
    if "$ref" in subschema:
        if id(target := _target(root, subschema)) not in pointers:
            raise InvalidSchema(
                f"the $ref of {pointer} must point within this schema, like #/$defs/Name"
            )
        successors.append(target)
    for successor in successors:
        _check_references(root, successor, pointers, [*path, id(subschema)], finished)
    finished.add(id(subschema))
