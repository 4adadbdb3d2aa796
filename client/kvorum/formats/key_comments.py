"""Comments that make an export exact, without affecting other readers.

No text format has flags, the flat ones (``.env`` and ``.properties``) have no folders or types, and
a nested document can't show that an object is stored in one key. For each key that would come back
differently, an export ends with a line such as ``# kvorum: {"key": "db/zip", "type": "string"}``,
which an import then follows. A flat export also names its lists: ``# kvorum: {"list": "hosts"}``.
A key with a TTL gets a line like ``# kvorum: {"ttl": "paused", "expires": "2027-01-09T15:00Z"}``.

A comment never repeats a string or a JSON value, which could leave a secret in the file after
someone has edited it out. That's why a JSON value keeps its data, but not its formatting.
"""

import json
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import date, datetime, time
from itertools import count
from typing import Any, NamedTuple

from kvorum.formats import values
from kvorum.formats.env_folders import Folders, shapes, variable_name
from kvorum.formats.json_source import decode_exactly, reject_constant, write_json
from kvorum.formats.properties_file import is_spring_name, property_names, property_text
from kvorum.formats.shapes import Shape

Item = tuple[str, bytes, int]
"""A key's name relative to the prefix, its value, and its flags."""

Deadlines = dict[str, datetime]
"""When each key with a TTL expires."""

FLAT_FORMATS = ("env", "properties")
FORMATS = ("yaml", "toml", *FLAT_FORMATS)
HEADING = "# kvorum: These comments let an import restore the keys as they were stored."
_COMMENT = re.compile(r"# kvorum: (?<![^\r\n]# kvorum: )(\{[^\r\n]*)")
_TYPES = {"string": values.TEXT, "literal": values.LITERAL, "binary": values.BINARY}
_TYPE_NAMES = {flags: name for name, flags in _TYPES.items()}
_FLAGS_LIMIT = 2**64
_LINES_SUGGESTED_MAX = 20


class _Comment(NamedTuple):
    """How a key is stored.

    :ivar spelling: the text of a number, boolean, date, or null, if an import would get other text
        or flags from the file.
    :ivar layout: ``compact`` or ``indented`` if the key holds a JSON object or array.
    """

    key: str
    flags: int = 0
    spelling: str | None = None
    layout: str | None = None


def comment_line(**fields: object) -> str:
    """Return a comment with the given fields, without a line ending."""
    return f"# kvorum: {json.dumps(fields)}"


def footer(lines: Iterable[str], items: list[Item]) -> str:
    """Return the end of an export that has these comment lines.

    An import ignores a comment that's also a line of some value, since it can't tell the two apart.
    We therefore pad ours with a number of spaces that no such line uses.
    """
    data = repr([values.decode_value(value) for _, value, _ in items])
    taken = {len(spaces) for spaces in re.findall(r"# kvorum: \{( *)", data)}
    padding = " " * next(width for width in count() if width not in taken)
    text = "".join(line.replace("{", "{" + padding, 1) for line in lines)
    return f"{HEADING}\n{text}" if text else ""


def name_in_file(key: str, file_format: str) -> str:
    """Return the name that an import gives an exported key unless the file has a comment for it."""
    if file_format == "env":
        return variable_name(key)
    if "~" not in key:
        return key
    first, *rest = map(values.unescape, key.split("/"))  # a top-level ~2F can become a separator
    return "/".join([values.top_level_key(first), *map(values.escape, rest)])


def _names_in_file(keys: values.Keys, file_format: str) -> dict[str, str]:
    if file_format == "properties":  # brackets depend on the folder's other keys
        return property_names(keys)
    return {key: name_in_file(key, file_format) for key in keys}


def comment_for(item: Item, file_format: str, *, keeps_spelling: bool) -> str:
    """Return the comment line that a key needs, or an empty string.

    :param keeps_spelling: whether a document can hold the value's text and type, if it's a number,
        boolean, date, or null.
    """
    key, value, flags = item
    tagged = values.tag_value(value, flags)
    fields: dict[str, Any] = {}
    if file_format in FLAT_FORMATS:
        imported_flags = values.tag_for_text(value)
        is_respelled = file_format == "properties" and property_text(key, tagged) != value
        if is_respelled or (imported_flags and imported_flags != flags):
            fields["spelling"] = value.decode()
        has_other_flags = flags != imported_flags
    else:
        data = values.decode_value(tagged)
        changes_hint = values.needs_hint(key, tagged) != values.has_hint(tagged)
        if data and isinstance(data, dict | list):
            fields["json"] = "indented" if b"\n" in value.strip() else "compact"
        elif changes_hint or not (isinstance(data, str | bytes) or keeps_spelling):
            fields["spelling"] = value.decode()
        adds_quotes = file_format == "toml" and values.is_unquoted(tagged)
        has_other_flags = adds_quotes or not values.is_type_tag(flags)
    if has_other_flags and tagged != values.without_hints(tagged):
        fields["spelling"] = value.decode()  # a hint only describes this value, not an edited one
    if flags and (has_other_flags or "spelling" in fields):
        fields |= {"type": _TYPE_NAMES[flags]} if flags in _TYPE_NAMES else {"flags": flags}
    if not fields and name_in_file(key, file_format) == key:
        return ""
    return comment_line(key=key, **fields) + "\n"


def flat_comments(items: list[Item], file_format: str) -> Iterator[str]:
    """Yield the comment lines for a ``.env`` or ``.properties`` export."""
    keys = {key: values.tag_value(value, flags) for key, value, flags in items}
    folders, names = Folders(keys, file_format), _names_in_file(keys, file_format)
    for item in items:
        key = item[0]
        if line := comment_for(item, file_format, keeps_spelling=True):
            yield line
        elif names[key] != key or folders.guess(key)[0] != key:  # or it would join a folder
            yield comment_line(key=key) + "\n"
    for path, shape in shapes(keys).items():
        if shape is Shape.LIST or values.decode_value(keys.get(path, b"")) == []:
            yield comment_line(list=path) + "\n"


def deadline_comments(deadlines: Deadlines) -> Iterator[str]:
    """Yield the comment lines for the keys that have a TTL."""
    return (comment_line(ttl=key, expires=at.isoformat()) + "\n" for key, at in deadlines.items())


def parse_deadline(text: object) -> datetime:
    """Parse an export's ``expires`` field, or raise ``ValueError``."""
    with suppress(ValueError):
        if (deadline := datetime.fromisoformat(str(text))).tzinfo:
            return deadline
    raise ValueError(
        f"the expiration time is {str(text)[:40]!r}; expected one such as 2027-01-09T15:00:00Z"
    )


def has_comments(text: str, file_format: str) -> bool:
    """Return whether a file may have comments for :func:`follow_comments`."""
    return file_format in FORMATS and bool(_COMMENT.search(text))


def follow_comments(
    items: list[Item], text: str, file_format: str
) -> tuple[list[Item], set[str], Deadlines]:
    """Store a file's keys as its comments say. Comments for keys that it lacks have no effect.

    :returns: the keys, the lists among them that the comments name, and their expiration times.
    :raises ValueError: if a comment is invalid, or an edit doesn't fit a flat export's folders.
    """
    quoted = {line for _, value, _ in items if b"\n" in value for line in value.splitlines()}
    by_key = {}
    lists = set()
    deadlines: Deadlines = {}
    for match in _COMMENT.finditer(text):
        if match[0].encode() in quoted:
            continue  # this is part of a multiline value
        try:
            comment = _parse(match[1])
        except (ValueError, RecursionError):
            line = text.count("\n", 0, match.start()) + 1
            raise ValueError(
                f"line {line}: this isn't a valid comment from kvorum kv export; delete it, or"
                " export the file again"
            ) from None
        if isinstance(comment, str):
            lists.add(comment)
        elif isinstance(comment, dict):
            deadlines.update(comment)
        else:
            by_key[comment.key] = comment
    tags = {key: values.tag_value(b"", comment.flags) for key, comment in by_key.items()}
    names = _names_in_file(tags, file_format)
    if file_format == "env":  # unlike an export, other files can have names like db.ssl
        names |= {name: name for name, _, _ in items}
    elif file_format == "properties":
        names |= {name: name for name, _, _ in items if is_spring_name(name)}
    comments = {names[key]: comment for key, comment in by_key.items()}
    if file_format not in FLAT_FORMATS:
        return list(_follow(items, comments, file_format)), set(), deadlines
    comments |= _place_new_names(items, comments, file_format, is_export=HEADING in text)
    items = list(_follow(items, comments, file_format))
    paths = set(values.with_ancestors(key for key, _, _ in items))
    items += [  # an empty map has no property, so only its comment is left
        (key, b"{}", comment.flags)
        for key, comment in by_key.items()
        if file_format == "properties" and comment.spelling == "{}" and key not in paths
    ]
    return items, _check_lists(items, lists), deadlines


def _place_new_names(
    items: list[Item], comments: dict[str, _Comment], file_format: str, *, is_export: bool
) -> dict[str, _Comment]:
    """Return a comment for each name that lacks one but starts with a folder's name.

    :param is_export: whether kvorum wrote the comments. If so, such a name must be new.
    """
    folders = Folders((comment.key for comment in comments.values()), file_format)
    placed, unclear = {}, {}
    for name, _, _ in items:
        key, is_certain = (name, True) if name in comments else folders.guess(name)
        if key != name:
            placed[name] = _Comment(key)
            if not (is_certain and is_export):
                unclear[name] = key
    if unclear:
        shown = list(unclear)[:_LINES_SUGGESTED_MAX]
        more = f" and {len(unclear) - len(shown)} more" * (len(unclear) > len(shown))
        lines = " and ".join(comment_line(key=unclear[name]) for name in shown)
        raise ValueError(
            f"can't tell which key to use for {', '.join(shown)}{more}; add a line for each new"
            " name. The following is only a guess, so first put a slash after each folder and list,"
            f" as in db/hosts/0 (or none for a top-level key): {lines}"
        )
    return placed


def _check_lists(items: list[Item], lists: set[str]) -> set[str]:
    """Return the lists that the file still sets. Raise ``ValueError`` if one became a map."""
    if not lists:
        return lists
    found = shapes({key: values.tag_value(value, flags) for key, value, flags in items})
    for path in sorted(lists & found.keys()):
        if found[path] not in {Shape.LIST, Shape.VALUE, Shape.MISSING}:
            raise ValueError(
                f"{path!r} would no longer be a list; number its items from 0, without gaps or"
                " other names, or if it isn't meant to be a list, delete this line:"
                f" {comment_line(list=path)}"
            )
    return {path for path in lists if found.get(path) in {Shape.LIST, Shape.VALUE}}


def _parse(text: str) -> _Comment | Deadlines | str:
    """Return a key's comment or deadline, or the name of a list."""
    fields = json.loads(text, parse_constant=reject_constant)
    if fields.keys() == {"list"} and isinstance(name := fields["list"], str):
        return name
    if fields.keys() == {"ttl", "expires"} and isinstance(name := fields["ttl"], str):
        return {name: parse_deadline(fields["expires"])}
    kind = fields.pop("type", None)
    comment = _Comment(
        key=fields.pop("key", None),
        flags=_TYPES.get(str(kind), -1) if kind is not None else fields.pop("flags", 0),
        spelling=fields.pop("spelling", None),
        layout=fields.pop("json", None),
    )
    match comment:
        case (str(), int(flags), str() | None, "compact" | "indented" | None) if (
            not fields and not isinstance(flags, bool) and 0 <= flags < _FLAGS_LIMIT
        ):
            return comment
    raise ValueError("unknown field or invalid value")


def _follow(items: list[Item], comments: dict[str, _Comment], file_format: str) -> Iterator[Item]:
    documents = {name for name, comment in comments.items() if comment.layout}
    parts: dict[str, dict[str, bytes]] = defaultdict(dict)
    for name, value, flags in items:
        tagged = values.tag_value(value, flags)
        if name in comments:
            yield _restored(comments[name], tagged, file_format)
        elif path := next((up for up in values.with_ancestors([name]) if up in documents), None):
            parts[path]["v" + name[len(path) :]] = tagged
        else:
            yield name, value, flags
    for path, keys in parts.items():
        yield _joined(comments[path], keys)


def _restored(comment: _Comment, value: bytes, file_format: str) -> Item:
    """Apply a comment to a value, without undoing an edit that someone has made to the file."""
    is_text = file_format in FLAT_FORMATS  # only the value's text can be edited
    if comment.spelling is not None:
        stored = values.tag_value(comment.spelling.encode(), comment.flags)
        text = property_text(comment.key, stored) if file_format == "properties" else bytes(stored)
        is_unedited = is_text and text == bytes(value)
        if is_unedited or _is_same_scalar(stored, value):
            return comment.key, bytes(stored), comment.flags
    own = values.get_flags(value)
    if comment.flags and not values.is_type_tag(comment.flags):
        has_type = own != values.without_type(own)
        return comment.key, bytes(value), own if has_type else comment.flags
    is_stale = comment.spelling is not None
    # A type that's only inferred from a flat file's text gives way to an explicit one.
    is_string = is_text and values.with_ancestor_tag(comment.flags, 0) == values.TEXT
    if is_stale or (own and not is_string):
        tag = values.ancestor_tag(values.tag_value(b"", comment.flags))
        return comment.key, bytes(value), values.with_ancestor_tag(own, tag) if tag else own
    return comment.key, bytes(value), comment.flags


def _is_same_scalar(stored: bytes, value: bytes) -> bool:
    old, new = values.decode_value(stored), values.decode_value(value)
    if isinstance(new, float) and stored.strip() != bytes(stored):
        return stored.strip() == bytes(value)  # 1.1 and 1.10 differ for a string field
    if isinstance(old, date | time) and isinstance(new, str):  # YAML 1.2 has no dates
        return new == str(old)
    return repr(old) == repr(new)


def _joined(comment: _Comment, keys: values.Keys) -> Item:
    """Turn the keys that were flattened from an object or array back into one JSON value."""
    is_indented = comment.layout == "indented"
    try:
        text = write_json(values.to_document(keys, decode_exactly)["v"], "\n" * is_indented)
    except ValueError:
        raise ValueError(
            f"{comment.key!r} is stored as JSON, which has no dates, binary values, or infinite"
            " numbers; quote the value, or delete the key's '# kvorum:' comment to split it"
        ) from None
    suffix, first = next(iter(keys.items()))
    flags = comment.flags or values.ancestor_tag(first, suffix.count("/"))
    return comment.key, text.encode() + b"\n" * is_indented, flags
