"""Type annotations that declare a view's query parameters and request body.

A parameter is ``bytes``, ``str``, or ``Annotated`` with a :class:`Parser`. We only use msgspec for
bodies, because query values can be arbitrary bytes and their errors must quote the invalid value.
"""

import re
from collections.abc import Callable, Collection
from contextlib import ExitStack
from http import HTTPStatus
from itertools import islice
from typing import Annotated, Any, NamedTuple

import msgspec

from service.api import quotas
from service.api.access import read_body
from service.api.http.errors import ApiError
from service.api.http.params import parse_flag
from service.api.http.types import Environ
from service.api.native.problems import Problem
from service.api.openapi.annotations import note
from service.api.services import local_permissions
from service.domain.quoting import quote_short

INDEX_MAX = 2**63 - 1
PREFIXES_MAX = 16
DIRECTORY_BYTES_MAX = 1024
ITEMS_MAX = 100_000
_STRING_OR_COMMA = re.compile(rb'"[^"]*"?|,')


class Parser:
    """A query parameter parser.

    :param convert: called with the parameter's name and its first value as bytes (empty if
        missing), or a list of all its values if the schema type is ``array``.
    :param schema: the JSON Schema for the OpenAPI document. Defaults to a string.
    """

    def __init__(self, convert: Callable[[str, Any], object], **schema: object) -> None:
        self._convert = convert
        self.schema = {"type": "string", **schema}

    def parse(self, name: str, raw_values: Collection[str]) -> object:
        """Convert the values of the query parameter ``name``; raise :class:`Problem` if invalid."""
        values = [text.encode("utf-8", "surrogateescape") for text in raw_values]
        is_array = self.schema["type"] == "array"
        return self._convert(name, values if is_array else next(iter(values), b""))


class _FlagParser(Parser):
    """A parser that checks every occurrence of a flag, so that a ``false`` is never overlooked."""

    def parse(self, name: str, raw_values: Collection[str]) -> object:
        return self._convert(name, raw_values)


def between(minimum: int, maximum: int) -> Parser:
    """Return a parser for a query parameter that is an integer from ``minimum`` to ``maximum``."""

    def convert(name: str, value: bytes) -> int:
        if value.isdigit() and len(value) <= len(str(maximum)) and minimum <= int(value) <= maximum:
            return int(value)
        text = value.decode(errors="replace")
        raise Problem(400, f"{name} is {text!r}; expected a number from {minimum} to {maximum}")

    return Parser(convert, type="integer", minimum=minimum, maximum=maximum)


def choice(*choices: str, if_empty: str = "") -> Parser:
    """Return a parser that accepts one of ``choices``, treating an empty value as ``if_empty``."""

    def convert(name: str, value: bytes) -> str:
        if (text := value.decode(errors="replace") or if_empty) not in choices:
            raise Problem(400, f"{name} is {text!r}; expected one of {', '.join(choices)}")
        return text

    return Parser(convert, enum=choices)


def normalize_prefix(name: str, prefix: bytes) -> bytes:
    """Ensure that a prefix ends with a slash, so that ``app`` doesn't match ``app-dev/``.

    :param name: the query parameter's name, for error messages.
    :raises Problem: if the prefix is empty or too long.
    """
    directory = prefix.removesuffix(b"/") + b"/"
    if not 1 < len(directory) <= DIRECTORY_BYTES_MAX:
        expected = f"expected a prefix such as shop/prod/, of at most {DIRECTORY_BYTES_MAX} bytes"
        raise Problem(400, f"{name} is {quote_short(prefix)}; {expected}")
    return directory


def _prefixes(name: str, prefixes: list[bytes]) -> tuple[bytes, ...]:
    if not prefixes:
        raise Problem(400, f"{name} is missing; specify at least one prefix")
    if len(prefixes) > PREFIXES_MAX:
        raise Problem(400, f"there are {len(prefixes)} prefixes; the limit is {PREFIXES_MAX}")
    distinct: list[bytes] = []
    for prefix in sorted(prefixes):
        if not (distinct and prefix.startswith(distinct[-1])):
            distinct.append(prefix)
    return tuple(distinct)


BYTES = Parser(lambda _name, value: value)
TEXT = Parser(lambda _name, value: value.decode(errors="replace"))
_PREFIXES = Parser(_prefixes, type="array", items=TEXT.schema, maxItems=PREFIXES_MAX)

Flag = Annotated[bool, _FlagParser(parse_flag)]
"""True if the query has the parameter, unless its value is ``false`` or a synonym."""
Prefix = Annotated[bytes, note("Only include keys under this prefix.")]
Prefixes = Annotated[tuple[bytes, ...], _PREFIXES, note("Only include keys under these prefixes.")]
"""A repeatable prefix parameter, sorted and with nested prefixes removed."""
ExactKeys = Annotated[Flag, note("Escape invalid UTF-8 in keys instead of replacing it.")]


class Body(NamedTuple):
    """``Annotated`` metadata that controls how a view's JSON body is read.

    :param bytes_max: the size limit, or a function that returns it.
    :param decode: a custom decoder, which raises ``ValueError`` for an invalid body.
    :param status: overrides the status code for an oversized or unreadable body.
    :param lock_name: the name of a :func:`~service.api.quotas.token_lock` to hold while the view
        runs. It's acquired before decoding, because the worker's memory limit only accounts for raw
        bytes.
    """

    bytes_max: int | Callable[[], int] = 256 * 1024
    decode: Callable[[bytes], object] | None = None
    status: int | None = None
    lock_name: str = ""

    def read(self, environ: Environ, kind: Any, stack: ExitStack | None = None) -> Any:
        """Read the request body and decode it as type ``kind``.

        :param stack: holds the lock named by :attr:`lock_name` until the view returns.
        """
        limit = self.bytes_max() if callable(self.bytes_max) else self.bytes_max
        try:
            data = read_body(environ, limit)
            _check_items(data)
            if stack and self.lock_name:
                stack.enter_context(quotas.token_lock(local_permissions().accessor, self.lock_name))
            return self.decode(data) if self.decode else msgspec.json.decode(data, type=kind)
        except (ValueError, RecursionError) as error:
            raise Problem(400, f"invalid request body: {str(error)[:200]}") from None
        except ApiError as rejection:
            if self.status is None or rejection.status == HTTPStatus.FORBIDDEN:
                raise
            raise Problem(self.status, rejection.text) from None


def _check_items(data: bytes) -> None:
    """Reject JSON with too many items, since decoding can inflate each one twentyfold."""
    if data.count(b",") > ITEMS_MAX:
        # The quick count includes commas inside strings, so count again properly. Removing the
        # escapes first lets a simple pattern match each string.
        unescaped = data.replace(b"\\\\", b"").replace(b'\\"', b"")
        if any(islice(_STRING_OR_COMMA.finditer(unescaped), ITEMS_MAX, None)):
            raise Problem(413, f"the body has more than {ITEMS_MAX} strings and list items")
