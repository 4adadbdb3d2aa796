"""What all routes of the history share: moments, pages, and the way to read and write the state."""

import re
from collections.abc import Callable, Hashable, Iterable, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from sqlite3 import Connection
from typing import NamedTuple, TypeVar, cast
from urllib.parse import quote

import msgspec
from flask import request

from service.api.access import read_body
from service.api.http import cluster_id
from service.api.http.errors import RequestRefused
from service.api.http.params import Params
from service.api.http.responses import FILTERED, JSON, OK, json, pretty
from service.api.http.types import Answer, Environ, Headers
from service.api.openapi.annotations import Parameter
from service.api.reads.consistency import effective, evaluate
from service.api.services import Services, services
from service.domain.acl.authorizer import Authorizer
from service.domain.acl.rules import READ
from service.domain.quoting import quote_start
from service.domain.results import HistoryResult
from service.errors import LevelTooLow
from service.features.history import past, rows
from service.features.history.errors import Refused
from service.store.disk import engine

LIMIT_MAX = 10_000
PAGE_BYTES = 1024 * 1024
"""A page ends with the item that reaches this size."""
BODY_BYTES_MAX = 256 * 1024
INDEX_MAX = 2**63 - 1
MOMENT = "An index, or an RFC 3339 time for the last change at or before it."
PREFIX = Parameter("prefix", "Only keys that begin with this prefix.")
PREFIXES_MAX = 16
FOLDER_BYTES_MAX = 1024
PREFIXES = Parameter("prefix", f"{PREFIX.text} A request may name up to {PREFIXES_MAX} prefixes.")

_EPOCH = datetime.fromtimestamp(0, UTC)
_INDEX = re.compile(r"[0-9]{1,19}")
# An unescaped plus sign in a query arrives as a space.
_TIME = re.compile(
    r"(\d{4}-\d\d-\d\d)[Tt ](\d\d:\d\d:\d\d(?:\.\d{1,9})?)([Zz]|[-+ ]\d\d:\d\d)", re.ASCII
)

Found = TypeVar("Found")
Item = TypeVar("Item")


class Moment(NamedTuple):
    """An index or a time that a client has named.

    :param name: the parameter, for error messages.
    :param number: an index, or milliseconds since 1970.
    """

    name: str
    number: int
    is_time: bool = False

    @classmethod
    def parse(cls, name: str, text: str) -> "Moment":
        """Parse an index or a time.

        :raises RequestRefused: when the text is neither.
        """
        if _INDEX.fullmatch(text):
            return cls(name, int(text))
        if found := _TIME.fullmatch(text):
            zone = found[3].upper().replace(" ", "+")
            with suppress(ValueError, OverflowError):
                time = datetime.fromisoformat(f"{found[1]}T{found[2]}{zone}")
                return cls(name, (time - _EPOCH) // timedelta(milliseconds=1), is_time=True)
        expected = "expected an index, or a time such as 2026-01-31T14:30:00Z"
        raise RequestRefused(400, f"{name} is {quote_start(text)}; {expected}")

    def resolve(self, connection: Connection) -> int:
        """Return the index.

        :raises RequestRefused: when the index is in the future.
        """
        if self.is_time:
            return past.index_at(connection, self.number)
        if self.number > (now := past.now(connection)):
            text = f"{self.name} is {self.number}, which is in the future; the last index is {now}"
            raise RequestRefused(400, text)
        return self.number


def moment_of(params: Params, name: str) -> Moment | None:
    """Parse a parameter that is an index or a time; None if it is missing."""
    return Moment.parse(name, params.query[name][0]) if name in params.query else None


def prefixes_of(params: Params) -> tuple[bytes, ...]:
    """Parse the repeated parameter ``prefix``. The result is sorted, and leaves out each prefix
    that another one includes.

    :raises RequestRefused: when there are too many prefixes.
    """
    given = params.query.get("prefix", ("",))
    if len(given) > PREFIXES_MAX:
        raise RequestRefused(400, f"there are {len(given)} prefixes; the limit is {PREFIXES_MAX}")
    found: list[bytes] = []
    for prefix in sorted(one.encode("utf-8", "surrogateescape") for one in given):
        if not (found and prefix.startswith(found[-1])):
            found.append(prefix)
    return tuple(found)


def folder_of(name: str, prefix: bytes) -> bytes:
    """Make a folder of a prefix. So ``app`` means ``app/``, and does not include ``app-dev/``.

    :param name: the parameter, for error messages.
    :raises RequestRefused: when the prefix is empty or too long.
    """
    folder = prefix.removesuffix(b"/") + b"/"
    if not 1 < len(folder) <= FOLDER_BYTES_MAX:
        expected = f"expected a folder such as shop/prod/, with at most {FOLDER_BYTES_MAX} bytes"
        raise RequestRefused(400, f"{name} is {quote_start(prefix)}; {expected}")
    return folder


def page(
    items: Iterable[Item], limit: int, size: Callable[[Item], int], size_max: int = PAGE_BYTES
) -> tuple[list[Item], Item | None]:
    """Take the items of a page, and the first item of the next page."""
    found: list[Item] = []
    total = 0
    for item in items:
        if len(found) == limit or total >= size_max:
            return found, item
        found.append(item)
        total += size(item)
    return found, None


def next_text(start: bytes | None) -> str | None:
    """The value of ``next`` for the parameter ``start`` of the next page."""
    return None if start is None else quote(start, safe="")


def read(
    shared: Services,
    environ: Environ,
    params: Params,
    query: Callable[[Authorizer, Connection], Found],
    name: Hashable = None,
) -> tuple[Found, Headers]:
    """Read the history in a thread, with the permissions and the consistency of a request.

    :param name: see :meth:`service.api.reads.queries.StateReads.in_transaction_as`.
    :returns: the result of ``query``, and the headers of the response.
    :raises LevelTooLow: when the history has not begun yet.
    """
    if params.index:
        raise RequestRefused(400, "this request does not wait for changes; use GET /v1/watch")

    def checked(who: Authorizer, connection: Connection) -> tuple[Found, int]:
        if (level := engine.level(connection)) < rows.LEVEL:
            raise LevelTooLow(rows.LEVEL, level)
        return query(who, connection), past.now(connection)

    access, token = shared.access, partial(shared.permissions.token, environ)
    run = partial(access.reads.in_transaction_as, token, checked, name=name)
    (found, index), local = evaluate(shared.backend, params, run)
    # These responses name their cluster even if the client has not asked.
    cast("dict[str, str]", environ).setdefault(cluster_id.VARIABLE, cluster_id.ANY)
    return found, [*access.index_headers(index, local), *effective(local)]


def show(
    params: Params,
    prefixes: Sequence[bytes],
    query: Callable[[Authorizer, Connection], object],
    name: Hashable = None,
) -> Answer:
    """Respond to the current request with the JSON document that a query returns.

    :param prefixes: the keys that the request asks for, if the result is filtered by the ACL.
    :param name: see :func:`read`.
    """

    def encoded(who: Authorizer, connection: Connection) -> tuple[bytes, Headers]:
        is_filtered = not all(who.may_on_all(READ, prefix) for prefix in prefixes)
        return json(query(who, connection)), [FILTERED] if is_filtered else []

    (body, filtered), headers = read(services(), request.environ, params, encoded, name)
    return pretty(body) if params.pretty else body, OK, [JSON, *headers, *filtered]


def body_as(kind: type[Found], bytes_max: int = BODY_BYTES_MAX) -> Found:
    """Decode the JSON body of the current request.

    :raises RequestRefused: when the body does not have this type.
    """
    try:
        return msgspec.json.decode(read_body(request.environ, bytes_max), type=kind)
    except (ValueError, RecursionError) as error:
        raise RequestRefused(400, f"the body can't be used: {str(error)[:200]}") from None


def outcome(encoded: bytes) -> HistoryResult:
    """Decode the result of a command.

    :raises Refused: when the command was refused.
    """
    result = msgspec.msgpack.decode(encoded, type=HistoryResult)
    if result.refusal is not None:
        raise Refused(*result.refusal)
    return result
