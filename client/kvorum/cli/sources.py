"""Reads the input of ``kvorum kv import``: a directory, the output of ``consul kv export``, or a
YAML, JSON, TOML or ``.env`` file.

The names of nested maps are joined by "/" to form a key. The items of a list have the names 0, 1,
and so on. A value is exactly the text in the file: 1.10 remains 1.10. Null becomes an empty value.
Invalid input raises an :class:`ImportInvalid`, whose text names the file and the position. A file
is read completely before the first key is written.
"""

import json
import re
import tomllib
from base64 import b64decode
from binascii import Error as Base64Error
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from datetime import date, datetime, time
from pathlib import Path
from typing import Any, NamedTuple

from kvorum.cli.directory_source import find_files
from kvorum.cli.env_file import read_env
from kvorum.cli.errors import ImportInvalid
from kvorum.cli.yaml_source import flatten_yaml

FORMATS = ("auto", "dir", "consul", "json", "yaml", "toml", "env")
KEYS_MAX = 1_000_000
DEPTH_MAX = 100
GROWTH_MAX = 10
GROWTH_BYTES_MAX = 64 * 1024 * 1024
"""The total size of all keys and values may be up to :data:`GROWTH_MAX` times the size of the file,
plus this number of bytes. The total can exceed the size of the file, because every key repeats the
names of its outer levels, and every YAML alias repeats its content.
"""
FLAGS_DIGITS_MAX = 20
_SUFFIXES = {".json": "json", ".yaml": "yaml", ".yml": "yaml", ".toml": "toml", ".env": "env"}
# Matches a TOML key with too many parts. For such a key, the time and memory of Python's TOML
# parser grow with the square of the number of parts.
_DEEP_KEY = re.compile(
    r"(?<![^\s=\[\]{},#])(?:[^\s.=\[\]{},#]+[ \t]*\.[ \t]*)" + f"{{{DEPTH_MAX}}}"
)


class Record(NamedTuple):
    """A key to write. ``read`` returns the value. For a key from a directory, each call of ``read``
    opens the key's file, so that not all files are in memory at once.
    """

    key: str
    read: Callable[[], bytes]
    flags: int = 0


class Source(NamedTuple):
    """The keys to import. ``notes`` describes the files that are not imported."""

    records: list[Record]
    notes: tuple[str, ...] = ()


def open_source(
    path: Path,
    form: str,
    standard_input: Callable[[], bytes],
    *,
    prefix: str = "",
    everything: bool = False,
) -> Source:
    """Find the keys to import.

    :param path: a file, a directory, or ``-`` for standard input.
    :param form: one of :data:`FORMATS`; ``auto`` selects the format by the file name.
    :param prefix: the folder in which all keys are placed.
    :param everything: include the internal files of version control and of Kubernetes.
    :raises ImportInvalid: when the input is invalid; the text names the file and the position.
    """
    place = "standard input" if str(path) == "-" else str(path)
    folder = as_folder(prefix)
    try:
        if str(path) != "-":
            path.stat()  # report a missing file before a problem with its format
        chosen = _guess(path, place) if form == "auto" else form
        if chosen == "dir":
            return _directory(path, folder, everything)
        data = standard_input() if str(path) == "-" else path.read_bytes()
        text = data.decode("utf-8-sig")
    except OSError as error:
        raise ImportInvalid(f"{error.filename or place}: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise ImportInvalid(f"{place}: byte {error.start} is not UTF-8") from error
    readers = {"json": _json, "consul": _json, "yaml": flatten_yaml, "toml": _toml, "env": read_env}
    try:
        found = ((folder + key, value, flags) for key, value, flags in readers[chosen](text, place))
        return Source(_unique(found, place, GROWTH_MAX * len(data) + GROWTH_BYTES_MAX))
    except RecursionError as error:
        raise ImportInvalid(f"{place}: nested too deeply") from error


def as_folder(prefix: str) -> str:
    """Add a slash to a prefix, unless the prefix is empty or already ends with a slash."""
    return prefix and prefix.removesuffix("/") + "/"


def _guess(path: Path, place: str) -> str:
    if str(path) != "-" and path.is_dir():
        return "dir"
    suffix = ".env" if path.name == ".env" or path.name.startswith(".env.") else path.suffix.lower()
    if suffix not in _SUFFIXES:
        raise ImportInvalid(
            f"{place}: the file name does not show the format; add --format"
            f" ({', '.join(FORMATS[1:])})"
        )
    return _SUFFIXES[suffix]


def _directory(root: Path, folder: str, everything: bool) -> Source:
    if not root.is_dir():
        raise ImportInvalid(f"{root}: this is not a directory")
    found = list(find_files(root, everything))
    return Source(
        [Record(folder + one.key, one.path.read_bytes) for one in found if not one.left_out],
        tuple(f"left out: {one.key}: {one.left_out}" for one in found if one.left_out),
    )


def _unique(pairs: Iterable[tuple[str, bytes, int]], place: str, bytes_max: int) -> list[Record]:
    found: dict[str, Record] = {}
    size = 0
    for key, value, flags in pairs:
        size += len(key) + len(value)
        if size > bytes_max:
            raise ImportInvalid(
                f"{place}: the keys and values have more than {bytes_max} bytes in total, including"
                " repeated parts"
            )
        if not key:
            raise ImportInvalid(f"{place}: a key is empty")
        if key in found:
            raise ImportInvalid(f"{place}: the key {key!r} appears twice")
        if len(found) >= KEYS_MAX:
            raise ImportInvalid(f"{place}: more than {KEYS_MAX} keys")
        found[key] = Record(key, _constant(value), flags)
    return list(found.values())


def _constant(value: bytes) -> Callable[[], bytes]:
    return lambda: value


def _json(text: str, place: str) -> Iterator[tuple[str, bytes, int]]:
    def without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        content = dict(pairs)
        if len(content) < len(pairs):
            twice = Counter(name for name, _value in pairs).most_common(1)[0][0]
            raise ImportInvalid(f"{place}: {twice!r} appears twice in one object")
        return content

    try:
        content = json.loads(
            text,
            parse_int=str,
            parse_float=str,
            parse_constant=str,
            object_pairs_hook=without_duplicates,
        )
    except json.JSONDecodeError as error:
        raise ImportInvalid(
            f"{place}: line {error.lineno}, column {error.colno}: {error.msg}"
        ) from error
    if isinstance(content, list):
        yield from (
            _consul_entry(entry, f"{place}: entry {number}")
            for number, entry in enumerate(content, 1)
        )
    elif isinstance(content, dict):
        yield from _flatten("", content, place)
    else:
        raise ImportInvalid(f"{place}: expected an object or a list of exported entries")


def _consul_entry(entry: Any, place: str) -> tuple[str, bytes, int]:
    if not isinstance(entry, dict) or not isinstance(entry.get("key"), str):
        raise ImportInvalid(
            f'{place}: expected an object with a "key", as in the output of `consul kv export`'
        )
    flags = str(entry.get("flags", "0"))
    if not (
        flags.isascii()
        and flags.isdigit()
        and len(flags) <= FLAGS_DIGITS_MAX
        and int(flags) < 2**64
    ):
        raise ImportInvalid(
            f"{place}: the flags are {flags[:40]!r}; expected a number from 0 to {2**64 - 1}"
        )
    try:
        return entry["key"], b64decode(entry.get("value") or "", validate=True), int(flags)
    except (Base64Error, ValueError, TypeError) as error:
        raise ImportInvalid(f"{place}: the value is not base64") from error


def _toml(text: str, place: str) -> Iterator[tuple[str, bytes, int]]:
    if _DEEP_KEY.search(text):
        raise ImportInvalid(f"{place}: a key is nested more than {DEPTH_MAX} levels deep")
    try:
        content = tomllib.loads(text, parse_float=str)
    except ValueError as error:  # also raised for a number with too many digits for Python
        raise ImportInvalid(f"{place}: {error}") from error
    yield from _flatten("", content, place)


def _flatten(
    prefix: str, content: Any, place: str, depth: int = 0
) -> Iterator[tuple[str, bytes, int]]:
    if depth > DEPTH_MAX:
        raise ImportInvalid(f"{place}: {prefix!r} is nested more than {DEPTH_MAX} levels deep")
    if isinstance(content, (dict, list)):
        items = content.items() if isinstance(content, dict) else enumerate(content)
        for name, value in items:
            yield from _flatten(
                str(name) if depth == 0 else f"{prefix}/{name}", value, place, depth + 1
            )
    else:
        yield prefix, _scalar(content).encode("utf-8", "surrogatepass"), 0


def _scalar(value: Any) -> str:
    if value is None:
        return ""
    if isinstance(value, bool):
        return "true" if value else "false"
    return value.isoformat() if isinstance(value, (date, datetime, time)) else str(value)
