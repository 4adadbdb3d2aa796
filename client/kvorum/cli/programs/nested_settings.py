"""Nested settings as .NET, pydantic-settings, and Dynaconf read them from the environment.

All three join a setting's path with ``__``, but they agree on little else. .NET numbers a list's
items, pydantic-settings lowercases names, and Dynaconf parses every value as TOML. The string
``8.10`` must have quotes for Dynaconf and none for pydantic-settings, so each needs its own style.

Both Python styles start from one plain variable for each setting, as a person would export it, and
only depart from that where the keys show that the library would misread it.
"""

import json
import re
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import date
from typing import Any

from kvorum.formats.errors import ExportInvalid
from kvorum.formats.rendering import render, toml_value
from kvorum.formats.values import (
    Keys,
    decode_value,
    escape,
    is_text,
    is_unquoted,
    to_document,
    unescape,
    without_placeholders,
)
from kvorum.live.errors import Invalid, InvalidName

Variables = Mapping[str, bytes | None]
"""Each variable's value by its key, or None if it must be unset."""
_DYNACONF_TOKEN = re.compile(
    rb'"@(str|int|float|bool|json|format|jinja|get|read_file|merge|merge_unique|insert|del|reset'
    rb"|upper|lower|title|capitalize|[lr]?strip|split|casefold|swapcase"
    rb'|note|comment|null|none|empty)[ "]'
)
"""The start of a TOML string that Dynaconf would convert."""
DYNACONF_REFERENCE = re.compile(rb"@(format|get|jinja|read_file) ")


def nested_values(keys: Keys, style: str) -> Variables:
    """Return the variables for any style but ``flat``.

    :raises Invalid: if the keys don't form a JSON document.
    """
    try:
        text = render(keys, "json")  # so that a program gets the same data as from the sidecar
    except ExportInvalid as error:
        raise Invalid("", error.problem) from error
    if style == "dotnet":
        return dict(_for_dotnet(json.loads(text, parse_int=str, parse_float=str), ""))
    data = json.loads(text)
    plain = dict(_plain(data, "", keys))
    return _for_pydantic(data, plain) if style == "pydantic" else _for_dynaconf(keys, plain)


def nested_name(key: str) -> str:
    """Return a key's variable name, without the prefix.

    :raises InvalidName: if a program would read the name as another setting, or not at all.
    """
    path = _path(key)
    name = "__".join(path)
    if "=" in name or not name.isprintable():
        raise InvalidName(key, "isn't a valid variable name; remove any '=' or control character")
    # A top-level key such as Db__Host, from a .env file, is already a variable name.
    if len(path) > 1 and name.split("__") != path:
        raise InvalidName(key, f"would become {name}, which has other levels; remove an underscore")
    return name


def _for_dotnet(node: Any, folder: str) -> Iterator[tuple[str, bytes | None]]:
    """Flatten a document as .NET's JSON provider does, which also spells ``true`` as ``True``."""
    for name, data in node.items() if isinstance(node, dict) else enumerate(node):
        key = folder + escape(str(name))
        if data and isinstance(data, dict | list):
            yield from _for_dotnet(data, f"{key}/")
        elif data in (None, {}) and isinstance(node, dict):
            yield key, None
        else:  # a variable can't be null, and leaving an item out would renumber its list
            yield key, b"" if data in (None, {}, []) else str(data).encode(errors="surrogatepass")


def _plain(node: dict[str, Any], folder: str, keys: Keys) -> Iterator[tuple[str, bytes | None]]:
    """Pass each key as it's stored, and each list as JSON."""
    for name, data in node.items():
        key = folder + escape(name)
        if key in keys:
            yield key, None if data is None else bytes(keys[key])
        elif isinstance(data, dict):
            yield from _plain(data, f"{key}/", keys)
        else:
            yield key, _as_json(data)


def _as_json(data: Any) -> bytes:
    return json.dumps(data, ensure_ascii=False).encode(errors="surrogatepass")


def _for_pydantic(document: dict[str, Any], plain: Variables) -> Variables:
    """Move each name that would lose its capitals, such as ``env/API_KEY``, into JSON.

    pydantic-settings merges a section's JSON with its other variables. A capitalized section, as in
    ``DB/HOST``, shows that capitals are how the fields are spelled, so it keeps its variables.
    """
    variables = dict(plain)
    sections: dict[str, Any] = {}
    for key, text in plain.items():
        section, *names = path = _path(key)
        has_capitals = any(name != name.lower() for name in names)
        if text is not None and has_capitals and not section[:1].isupper():
            data = _find(document, path)
            # Whatever the field's type, the library never parses a number at this level. It may
            # parse a deeper one, where text could silently become an Any field's value.
            is_text_anyway = len(names) == 1 and isinstance(data, int | float)
            _insert(sections, path, text.decode() if is_text_anyway else data)
            variables[key] = None
    return variables | {escape(name): _as_json(data) for name, data in sections.items()}


def _for_dynaconf(keys: Keys, plain: Variables) -> Variables:
    """Keep the plain variables that Dynaconf reads correctly, and write the others as TOML.

    It splits a variable's name at each dot, so a nested name such as ``uvicorn.error`` moves into a
    table. That has to be the top-level section's, since a nested ``@merge`` fails unless the
    application's own files define its target.
    """
    document = to_document(without_placeholders(keys), _decode_for_dynaconf)
    variables = dict(plain)
    sections: dict[str, Any] = {}
    for key, text in plain.items():
        if text is None:
            continue
        section, *names = path = _path(key)
        data = _find(document, path)
        if isinstance(data, str) and not (is_text(keys[key]) or is_unquoted(keys[key])):
            # It may have been written for Dynaconf, as in False or ['a'].
            data = data if _has_remainder(text) else _parse(text)
        if any("." in name for name in names):
            _check_mergeable(key, data)
            _insert(sections, [*section.split("."), *names], data)
            variables[key] = None
        elif repr(_parse(text)) != repr(data):
            variables[key] = _as_toml(data, key)
    for name, table in sections.items():
        if (key := escape(name)) in plain:
            raise InvalidName(key, f"has a value, but Dynaconf puts {name}.* under it; rename one")
        variables[key] = b"@merge " + _as_toml(table, key)  # or it would replace the section
    return variables


def _decode_for_dynaconf(value: bytes) -> Any:
    if is_unquoted(value) and isinstance(timestamp := _parse(value), date):
        return timestamp
    return decode_value(value)


def _check_mergeable(key: str, data: Any) -> None:
    if _DYNACONF_TOKEN.search(_as_toml(data, key)):
        raise Invalid(
            key,
            "has a null or a token such as @format, which Dynaconf can't read from the environment"
            " under a name with a dot; store a plain value, or render a file with kvorum sidecar",
        )


def _path(key: str) -> list[str]:
    return [unescape(segment) for segment in key.split("/")]


def _find(tree: Any, path: Sequence[str]) -> Any:
    for name in path:
        tree = tree[name]
    return tree


def _insert(tree: dict[str, Any], path: Sequence[str], data: Any) -> None:
    for name in path[:-1]:
        tree = tree.setdefault(name, {})
    tree[path[-1]] = data


def _as_toml(data: Any, key: str) -> bytes:
    return toml_value(_spell_nulls(data), (key,)).encode(errors="surrogatepass")


def _parse(value: bytes) -> Any:
    """Read a variable as Dynaconf does. It handles a token such as ``@int`` as it does in files."""
    text = value.decode(errors="surrogatepass")
    with suppress(ValueError, RecursionError):
        is_boolean = text.strip() in {"True", "False"}
        return tomllib.loads(f"value={text.lower() if is_boolean else text}")["value"]
    return text


def _has_remainder(value: bytes) -> bool:
    """Return whether TOML would ignore the end of a value, as it does in ``2024#Secret``."""
    text = value.strip()
    # A comment would swallow the closing brace, and a second line would need a comma.
    return (b"#" in text or b"\n" in text) and isinstance(_parse(b"{value=%b}" % text), str)


def _spell_nulls(data: Any) -> Any:
    """Replace each null, which TOML lacks, with Dynaconf's token for it."""
    if isinstance(data, dict):
        return {name: _spell_nulls(part) for name, part in data.items()}
    if isinstance(data, list):
        return list(map(_spell_nulls, data))
    return "@none None" if data is None else data
