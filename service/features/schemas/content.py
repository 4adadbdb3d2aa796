"""Parsers for YAML and JSON embedded in strings (``contentMediaType`` and ``contentSchema``).

The input is untrusted and may contain secrets. Parser errors quote the input, so we only report
their line and column.
"""

import json
import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import yaml

from kvorum.formats.json_source import reject_constant, without_duplicates
from kvorum.formats.limits import TOO_DEEP
from kvorum.formats.values import DEPTH_MAX, decode_value, literal
from kvorum.formats.yaml_source import TAG_DIRECTIVE, compose, to_data
from service.features.schemas.limits import Budget

ALIASED_CHARACTERS_MAX = 1_000_000
"""Limit on the total expanded size of YAML aliases.

The validator formats and compares fully expanded values, and those steps can't be interrupted.
"""
_NODE_CHARACTERS = 4
"""Fixed cost per YAML node, so that empty values also count toward the limit."""

Parser = Callable[[str | bytes, Budget], list[Any]]
"""Parses a string into one or more documents. Raises ``ContentError`` or ``TooCostly``."""


class ContentError(Exception):
    """Embedded content can't be parsed. The message is a phrase to print after the key."""


def parser_for(media_type: object) -> Parser | None:
    """Return the parser for a JSON or YAML media type (RFC 6839, RFC 9512), or None."""
    if not isinstance(media_type, str):
        return None
    name = media_type.partition(";")[0].strip().lower()
    if name.endswith(("/json", "+json")):
        return _parse_json
    if name.endswith(("/yaml", "/x-yaml", "+yaml")):
        return _parse_yaml
    return None


def _parse_json(text: str | bytes, _budget: Budget) -> list[Any]:
    try:
        document = json.loads(
            text,
            parse_float=_scalar,
            parse_constant=reject_constant,
            object_pairs_hook=without_duplicates,
        )
    except json.JSONDecodeError as error:
        raise ContentError(
            f"must be valid JSON; see {_format_position(error.lineno, error.colno)}"
        ) from None
    except ValueError:
        raise ContentError("must be valid JSON, with unique keys and finite numbers") from None
    return [document]


def _parse_yaml(text: str | bytes, budget: Budget) -> list[Any]:
    try:
        text = text if isinstance(text, str) else text.decode()
        if TAG_DIRECTIVE.search(text):
            raise ContentError("must not have a %TAG directive")
        roots = compose(text, lambda events: _check_limits(events, budget))
        budget.spend()
        documents = [to_data(root, _scalar) for root in roots if not _is_empty(root)]
    except (yaml.YAMLError, ValueError, OverflowError) as error:
        mark = getattr(error, "problem_mark", None)
        location = f"; see {_format_position(mark.line + 1, mark.column + 1)}" if mark else ""
        rule = "must be valid YAML, with unique keys and no custom tags"
        raise ContentError(rule + location) from None
    return documents or [None]


def _is_empty(root: yaml.Node) -> bool:
    """Return whether a document is empty, like the one after a trailing ``---``."""
    return isinstance(root, yaml.ScalarNode) and not root.value and not root.style


def _format_position(line: int, column: int) -> str:
    return f"line {line}, column {column}"


def _scalar(text: str) -> Any:
    """Convert a number or boolean.

    NaN and infinity remain strings, because NaN would pass every range check.
    """
    value = decode_value(literal(text))
    return text if isinstance(value, float) and not math.isfinite(value) else value


@dataclass(slots=True)
class _Extent:
    """The size of a YAML node with its aliases expanded."""

    characters: int = _NODE_CHARACTERS
    levels: int = 0
    is_open: bool = False


def _check_limits(events: Iterator[Any], budget: Budget) -> None:
    """Limit a YAML stream's parsing time, nesting depth, and alias expansion."""
    anchors: dict[str | None, _Extent] = {}
    parents: list[_Extent] = []
    aliased_characters = 0
    for event in events:
        budget.spend()
        if isinstance(event, yaml.ScalarEvent):
            extent = anchors[event.anchor] = _Extent(_NODE_CHARACTERS + len(event.value))
        elif isinstance(event, yaml.CollectionStartEvent):
            extent = anchors[event.anchor] = _Extent(is_open=True)
        elif isinstance(event, yaml.CollectionEndEvent):
            extent = parents.pop()
            extent.is_open = False
        elif isinstance(event, yaml.AliasEvent):
            extent = anchors.get(event.anchor, _Extent())  # the parser reports an undefined one
            if extent.is_open:
                raise ContentError("must not have an alias inside its own anchor")
            aliased_characters += extent.characters
        else:
            continue
        _check_extent(len(parents) + extent.levels, aliased_characters)
        if extent.is_open:
            parents.append(extent)
        elif parents:
            parents[-1].characters += extent.characters
            parents[-1].levels = max(parents[-1].levels, extent.levels + 1)


def _check_extent(levels: int, aliased_characters: int) -> None:
    if levels > DEPTH_MAX:
        raise ContentError(f"must not be {TOO_DEEP}")
    if aliased_characters > ALIASED_CHARACTERS_MAX:
        raise ContentError(
            f"must not expand aliases to more than {ALIASED_CHARACTERS_MAX:,} characters"
        )
