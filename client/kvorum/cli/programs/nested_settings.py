"""Nested settings as .NET, pydantic-settings, and Dynaconf read them from the environment.

All three join a setting's path with ``__``. They differ on lists: .NET numbers the items, while the
Python libraries expect one variable with a JSON array.
"""

import json
from collections.abc import Iterator
from typing import Any

from kvorum.formats.errors import ExportInvalid
from kvorum.formats.rendering import render
from kvorum.formats.values import Keys, escape, unescape
from kvorum.live.errors import Invalid, InvalidName


def nested_values(keys: Keys, style: str) -> dict[str, bytes | None]:
    """Return each variable's value by its key, or None if it must be unset.

    :param style: ``dotnet`` or ``python``.
    :raises Invalid: if the keys don't form a JSON document.
    """
    try:
        text = render(keys, "json")  # so that a program gets the same data as from the sidecar
    except ExportInvalid as error:
        raise Invalid("", error.problem) from error
    if style == "dotnet":
        return dict(_for_dotnet(json.loads(text, parse_int=str, parse_float=str), ""))
    return dict(_for_python(json.loads(text), "", keys))


def nested_name(key: str) -> str:
    """Return a key's variable name, without the prefix.

    :raises InvalidName: if a program would read the name as another setting, or not at all.
    """
    path = [unescape(segment) for segment in key.split("/")]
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


def _for_python(
    node: dict[str, Any], folder: str, keys: Keys
) -> Iterator[tuple[str, bytes | None]]:
    for name, data in node.items():
        key = folder + escape(name)
        if key in keys:
            yield key, None if data is None else keys[key]
        elif isinstance(data, dict):
            yield from _for_python(data, f"{key}/", keys)
        else:
            yield key, json.dumps(data, ensure_ascii=False).encode(errors="surrogatepass")
