"""Option types, JSON output, and error hints shared by the history commands."""

import json
import shlex
from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import fields, is_dataclass
from datetime import datetime
from itertools import chain, islice
from typing import Any, TypeVar

import click
from click.decorators import FC

from kvorum import Client
from kvorum.cli.console import printable
from kvorum.errors import HistoryGone
from kvorum.history.points_in_time import format_point_in_time
from kvorum.history.records import Content, Difference, Retention, Revision, json_name

POINT_IN_TIME_HELP = (
    "WHEN can be an index (812, or 812^ for just before it), a time (14:30, '2026-01-31 14:30',"
    " RFC 3339), or an age ('10m ago')."
)
_Item = TypeVar("_Item")


class _PointInTime(click.ParamType):  # type: ignore[type-arg,unused-ignore]  # generic only in newer versions of click
    """A parameter that accepts a log index or a time.

    Relative times such as "10m ago" are resolved once, so the preview and the write agree.
    """

    name = "when"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Return an index or an RFC 3339 time."""
        try:
            return format_point_in_time(value)
        except ValueError as error:
            self.fail(str(error), param, ctx)


POINT_IN_TIME = _PointInTime()
INDEX = click.IntRange(1, 2**63 - 1)


def count_option(help_text: str, **details: Any) -> Callable[[FC], FC]:
    """Build a ``-n`` option, passed to the command as ``count``."""
    details.setdefault("type", click.IntRange(0, 10**9))
    return click.option("-n", "--max-count", "count", metavar="NUMBER", help=help_text, **details)


def shell_quote(text: str) -> str:
    """Quote and escape ``text`` for use in a shell command that is suggested to the user."""
    return printable(shlex.quote(text))


@contextmanager
def with_retention_hint() -> Iterator[None]:
    """Append a hint about retention limits to errors caused by trimmed history."""
    try:
        yield
    except HistoryGone as error:
        advice = "'kvorum log' lists the retained changes; 'kvorum retention' shows the limits"
        error.args = (f"{printable(str(error))}\n{advice}",)
        raise


def start_listing(client: Client, items: Iterator[_Item]) -> tuple[Iterator[_Item], bool]:
    """Fetch the first page of a listing. Return all its items and whether ACLs filtered them.

    ``client.filtered`` only describes the latest response, so read it before any other request.
    """
    first = list(islice(items, 1))
    return chain(first, items), client.filtered


def as_json(record: object) -> str:
    """Serialize a client result as one line of JSON, using the API's field names."""
    return json.dumps(record, default=_to_json)


def print_array(records: Iterable[object]) -> None:
    """Stream records to stdout as a JSON array.

    On error, the array is left unclosed so that partial output can't be parsed as a complete list.
    """
    separator = "["
    for record in records:
        click.echo(f"{separator}\n{as_json(record)}", nl=False)
        separator = ","
    click.echo("[]" if separator == "[" else "\n]")


def _to_json(value: object) -> object:
    if isinstance(value, bytes):
        return b64encode(value).decode("ascii")
    if isinstance(value, datetime):
        return value.isoformat(timespec="milliseconds")
    if isinstance(value, Retention):
        rules = [{"Prefix": prefix, "Keep": keep} for prefix, keep in value.values.items()]
        sizes = {"Bytes": value.bytes_max, "UsedBytes": value.bytes_used}
        return {"Days": value.days, **sizes, "Values": rules}
    if isinstance(value, Difference):
        old = _content(value.old, "Old", "OldFlags")
        new = _content(value.new, "New", "NewFlags")
        times = {"OldExpires": value.old_expires, "NewExpires": value.new_expires}
        return {"Key": value.key, **old, **new} | {name: at for name, at in times.items() if at}
    if not is_dataclass(value):
        raise TypeError(f"a {type(value).__name__} is not JSON serializable")
    document = {json_name(field.name): getattr(value, field.name) for field in fields(value)}
    if isinstance(value, Revision):
        document["Type"] = "put" if document.pop("Content") else "delete"
        document |= _content(value.content, "Value", "Flags")
    return document


def _content(content: Content | None, value_field: str, flags_field: str) -> dict[str, object]:
    if content is None:
        return {value_field: None, flags_field: 0}
    return ({"Purged": True} if content.value is None else {value_field: content.value}) | {
        flags_field: content.flags
    }
