"""Schema validation of keys, using the same error messages as the client's live settings."""

from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from functools import lru_cache
from itertools import chain
from typing import Any

from jsonschema import ValidationError

from kvorum.formats.values import POSITION, Folder, escape, unescape
from kvorum.live.errors import Invalid
from kvorum.live.models import fields
from kvorum.live.models.options import TYPES, Schema
from service.features.schemas.content import ContentError
from service.features.schemas.keywords import DocumentStep, KeyReader
from service.features.schemas.limits import TOO_COSTLY, VIOLATIONS_MAX, Budget, TooCostly
from service.features.schemas.parsing import Parsed, parse

RULE_CHARACTERS_MAX = 500
UNUSABLE = "can't be checked against this schema"

_RULES = {
    "additionalProperties": "is not a known field",
    "propertyNames": fields.WRONG_NAME,
    "uniqueItems": "must not contain duplicate items",
    "contains": "must have an item that matches the schema's contains rule",
    "minContains": "has too few items that match the schema's contains rule",
    "maxContains": "has too many items that match the schema's contains rule",
    "not": "is not allowed",
    "oneOf": "must match only one of the schema's alternatives",
}
_THIRD_PERSON = {"be": "is", "have": "has", "match": "matches"}
_TYPE_KEYWORDS = frozenset({"type", "enum", "const"})
_SHORT_BYTES_MAX = 16 * 1024
_parse_short = lru_cache(maxsize=32)(parse)
_parse_long = lru_cache(maxsize=2)(parse)


def problems(
    text: bytes,
    keys: fields.Keys,
    scope: str | None,
    budget: Budget,
    ignored: tuple[str, ...] = (),
    *,
    checks_content: bool = False,
) -> list[tuple[str, str]] | str:
    """Validate keys against a schema.

    :param text: the schema, as JSON.
    :param scope: the folder that ``keys`` covers in full, or None when validating individual keys.
        Cross-key keywords such as ``required`` only apply inside that folder.
    :param ignored: key prefixes whose violations are omitted.
    :param checks_content: whether to validate YAML and JSON embedded in strings.
    :returns: up to ``VIOLATIONS_MAX`` (key, message) pairs, or a string if validation couldn't run.
    """
    try:
        parsed = _parse_cached(text, checks_content=checks_content)
        results = dict[str, str]()
        reader = KeyReader(parsed.root, scope, budget)
        read = reader.read_keys(keys)
        with closing(reader.errors(read.value)) as errors:
            formatted = (
                ()
                if read.value is None
                else _ErrorFormatter(parsed, reader, read.value).all(errors)
            )
            for problem in chain(read.problems, formatted):
                if not problem.key.startswith(ignored):
                    results.setdefault(problem.key, problem.rule[:RULE_CHARACTERS_MAX])
                if len(results) == VIOLATIONS_MAX:
                    break
        return sorted(results.items())
    except (TooCostly, RecursionError, MemoryError):
        return TOO_COSTLY
    except Exception:  # noqa: BLE001 - restored schemas are unvalidated, and errors may quote secrets
        return UNUSABLE


def describe(text: bytes, key: str, budget: Budget, *, checks_content: bool) -> tuple[str, str]:
    """Return a summary of a key's allowed values and its ``description``. Either may be empty.

    ``text`` and ``checks_content`` are the same as for :func:`problems`.
    """
    with suppress(Exception):  # restored schemas are unvalidated, so anything can fail
        reader = KeyReader(_parse_cached(text, checks_content=checks_content).root, None, budget)
        options = _options_for_key(reader, reader.options(reader.root), key)
        description = next(
            (option["description"] for option in options if "description" in option), ""
        )
        if options and len({option["type"] for option in options}) < len(TYPES):
            descriptions = [_describe_option(option) for option in options]
            return f"must be {' or '.join(dict.fromkeys(descriptions))}"[
                :RULE_CHARACTERS_MAX
            ], description
        return "", description
    return "", ""


def _parse_cached(text: bytes, *, checks_content: bool) -> Parsed:
    """Parse and cache a schema. Large ones get a smaller cache, since parsing can grow them 30x."""
    cached = _parse_short if len(text) <= _SHORT_BYTES_MAX else _parse_long
    return cached(text, checks_content=checks_content)


def _options_for_key(reader: KeyReader, options: list[Schema], key: str) -> list[Schema]:
    results: list[Schema] = []
    for option in options:
        if option["type"] == "object":
            name = next(iter(reader.children(option, Folder(None, {key: b""}))))
            subschema = reader.field_schema(option, unescape(name))
        elif option["type"] == "array" and POSITION.fullmatch(name := key.partition("/")[0]):
            prefix_items = option.get("prefixItems", ())
            subschema = (
                prefix_items[int(name)] if int(name) < len(prefix_items) else option.get("items")
            )
        else:
            continue
        if subschema is not None:
            child_options = reader.options(subschema)
            rest = key[len(name) + 1 :]
            results += _options_for_key(reader, child_options, rest) if rest else child_options
            reader.spend(len(results))
    return results


def _describe_option(option: Schema) -> str:
    """Describe the values that a schema allows, such as ``an integer from 1 to 32``."""
    kind = fields.describe_allowed_values([option])
    names = {
        "string": ("minLength", "maxLength", "pattern"),
        "array": ("minItems", "maxItems"),
        "object": ("minProperties", "maxProperties"),
        **dict.fromkeys(
            ("integer", "number"),
            ("minimum", "exclusiveMinimum", "maximum", "exclusiveMaximum", "multipleOf"),
        ),
    }.get(option["type"], ())
    limits = {_limit_name(name, option): option[name] for name in names if name in option}
    if "minimum" in limits and "maximum" in limits:
        low = fields.format_limit(limits.pop("minimum"))
        high = fields.format_limit(limits.pop("maximum"))
        kind += f" from {low} to {high}"
    clauses = []
    for name, value in limits.items():
        wording = fields.LIMITS[name]
        clauses.append(f"{_THIRD_PERSON[wording.verb]} {wording.phrase(value)}")
    return f"{kind} that {' and '.join(clauses)}" if clauses else kind


def _limit_name(keyword: str, schema: Schema) -> str:
    """Return a keyword's name in ``fields.LIMITS``. Binary values are measured in bytes."""
    return keyword.replace("Length", "Bytes") if schema.get("format") == "binary" else keyword


class _ErrorFormatter:
    """Formatter for jsonschema errors, whose own messages could leak secret values."""

    def __init__(self, parsed: Parsed, reader: KeyReader, content: Any) -> None:
        self._names = parsed.names
        self._reader = reader
        self._content = content

    def all(self, errors: Iterable[ValidationError]) -> Iterator[Invalid]:
        for error in errors:
            self._reader.spend()
            name = str(error.validator)
            key = self._key(error)
            if error.context:
                yield from self.all(_best_branch_errors(error))
            elif isinstance(error.cause, ContentError):
                yield Invalid(key, str(error.cause))
            elif name in {"required", "dependentRequired"}:
                yield from (
                    Invalid(fields.join_key(key, missing), fields.MISSING)
                    for missing in _missing_fields(error)
                )
            else:
                yield Invalid(key, self._rule(name, error.schema))

    def _rule(self, name: str, schema: Any) -> str:
        if name in fields.LIMITS:
            return fields.limit_message(_limit_name(name, schema), schema[name])
        if name == "format":
            return f"must be {fields.FORMATS[schema[name]]}"
        if name in _TYPE_KEYWORDS:
            return fields.expected_message(self._reader.options(schema))
        return _RULES.get(name, f"violates the schema's {name} rule")

    def _key(self, error: ValidationError) -> str:
        key = ""
        value = self._content
        path: Iterable[str | int | DocumentStep] = error.absolute_path
        for step in path:
            folder = self._reader.folders.get(id(value))
            if isinstance(step, DocumentStep):
                name = f"#{step.number}"
            elif isinstance(step, int):
                name = folder.names[step] if folder else str(step)
            elif folder:
                name = escape(step) if escape(step) in folder.names else step
            else:
                name = step if step in self._names else fields.HIDDEN
            key = fields.join_key(key, name)
            value = value[step] if folder else None  # a key's value contains no folders
        return key


def _best_branch_errors(error: ValidationError) -> list[ValidationError]:
    """For a failed ``anyOf`` or ``oneOf``, return the errors of the branch that fits best."""
    alternatives: dict[object, list[ValidationError]] = {}
    for cause in error.context:
        alternatives.setdefault(cause.relative_schema_path[0], []).append(cause)

    # Prefer branches that accept the value's own type, then those with the fewest errors.
    def distance(errors: list[ValidationError]) -> tuple[bool, int, int]:
        type_errors = [cause for cause in errors if cause.validator in _TYPE_KEYWORDS]
        return any(not cause.relative_path for cause in type_errors), len(type_errors), len(errors)

    return min(alternatives.values(), key=distance)


def _missing_fields(error: Any) -> list[str]:
    names = error.validator_value
    present = error.instance
    if isinstance(names, dict):
        names = [
            required for name, needed in names.items() if name in present for required in needed
        ]
    return [name for name in names if name not in present]
