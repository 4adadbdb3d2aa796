"""``GET /v1/scan?prefix=&start=&limit=``: lists keys and values in byte order, page by page.

A page is read in one transaction, and is small enough to send from memory. So a slow client does
not keep the transaction open. To request the next page, use the value of ``next`` as ``start``.
This value is already percent-encoded. A page can be shorter than ``limit`` because its size in
bytes is limited, too. Errors are problem+json.

With access control, a page contains only keys that the token may read, and ``limit`` counts only
these keys. All other keys are skipped without being read. The skipped keys cost almost no time, do
not make a page shorter, and never appear in ``next``.
"""

from functools import partial
from sqlite3 import Connection
from typing import NotRequired, TypedDict
from urllib.parse import quote

from flask import Blueprint, request

from service.api.acl.guard import permission, view_checks
from service.api.http.errors import RequestRefused
from service.api.http.params import Params
from service.api.http.problem_json import bytes_of, errors_as_problems, limit_of
from service.api.http.responses import FILTERED, JSON, OK, entries, pretty
from service.api.http.types import Answer
from service.api.openapi.annotations import (
    STALE,
    Next,
    documented,
    paging,
)
from service.api.reads.consistency import effective, evaluate
from service.api.services import local_params, services
from service.domain.acl.authorizer import Authorizer
from service.domain.acl.rules import READ
from service.store.rows import scans

LIMIT_DEFAULT = 1_000
LIMIT_MAX = 10_000


class Entry(TypedDict):
    """A key, as in ``/v1/kv/``."""

    Key: str
    Value: bytes | None
    Flags: int
    LockIndex: int
    Session: NotRequired[str]
    CreateIndex: int
    ModifyIndex: int


class Scan(TypedDict):
    """A page of keys."""

    entries: list[Entry]
    next: Next


blueprint = Blueprint("scan", __name__)


@blueprint.get("/v1/scan")
@permission(view_checks("Shows only keys that the token may read."))
@documented(Scan, query=[*paging(LIMIT_DEFAULT, 0, LIMIT_MAX), STALE])
@errors_as_problems
def scan() -> Answer:
    """List keys with their values."""
    access, params = services().access, local_params()
    limit = limit_of(params, LIMIT_DEFAULT, 0, LIMIT_MAX)
    _refuse_waiting(params)
    prefix, start = bytes_of(params, "prefix"), bytes_of(params, "start")
    read = partial(_read, prefix, start, limit, exact=params.exact_keys)
    token = partial(access.permissions.token, request.environ)
    found, local = evaluate(
        services().backend, params, partial(access.reads.in_transaction_as, token, read)
    )
    page, body, filtered = found
    headers = [JSON, *access.index_headers(page.index, local), *effective(local)]
    if filtered:
        headers.append(FILTERED)
    return pretty(body) if params.pretty else body, OK, headers


def _refuse_waiting(params: Params) -> None:
    if params.index:
        raise RequestRefused(
            400,
            "/v1/scan does not wait for changes; to wait, use GET /v1/kv/PREFIX?recurse&index=N",
        )


def _read(
    prefix: bytes, start: bytes, limit: int, who: Authorizer, connection: Connection, *, exact: bool
) -> tuple[scans.Page, bytes, bool]:
    page = scans.read(connection, who.ranges(prefix), start, limit)
    following = b"null" if page.next is None else b'"%b"' % quote(page.next, safe="").encode()
    body = b'{"entries":%b,"next":%b}' % (entries(page.rows, exact=exact), following)
    return page, body, not who.may_on_all(READ, prefix)
