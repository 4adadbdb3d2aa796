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
from http import HTTPStatus
from sqlite3 import Connection
from urllib.parse import quote

from service.api.access import Access
from service.api.consistency import effective, evaluate
from service.api.errors import RequestRefused
from service.api.http import Answer, Environ
from service.api.params import Params, parse
from service.api.responses import JSON, OK, entries, pretty
from service.api.routes.cluster import failed, problem_answer
from service.api.routing import READ_ONLY, Route
from service.domain.acl.authorizer import Authorizer
from service.errors import BackendError
from service.ipc import membership
from service.ipc.client import AgentClient
from service.store import scans

LIMIT_DEFAULT = 1_000
LIMIT_MAX = 10_000


def routes(backend: AgentClient, access: Access) -> list[Route]:
    """The routes of this module."""

    def scan(environ: Environ) -> Answer:
        try:
            params = parse(environ["QUERY_STRING"])
            access.check_datacenter(params)
            limit = _limit(params)
            _refuse_waiting(params)
        except RequestRefused as refused:
            return _refusal(refused)
        read = partial(
            _read, _bytes(params, "prefix"), _bytes(params, "start"), limit, exact=params.exact_keys
        )
        try:
            (page, body), local = evaluate(
                backend,
                params,
                partial(access.reads.look_as, access.permissions.token(environ), read),
            )
        except RequestRefused as refused:
            return refused.answer("GET")
        except BackendError as error:
            return problem_answer(environ, *failed(error, reads=True))
        headers = [JSON, *access.index_headers(page.index, local), *effective(local)]
        return OK, headers, pretty(body) if params.pretty else body

    return [Route("/v1/scan", READ_ONLY, scan)]


def _refuse_waiting(params: Params) -> None:
    if params.index:
        raise RequestRefused(
            400,
            "/v1/scan does not wait for changes; to wait, use GET /v1/kv/PREFIX?recurse&index=N",
        )


def _refusal(refused: RequestRefused) -> Answer:
    if refused.status != HTTPStatus.BAD_REQUEST:
        return refused.answer("GET")
    # The query itself may be invalid, so ignore its parameters for the format of the response.
    return problem_answer(
        {"REQUEST_METHOD": "GET", "QUERY_STRING": ""},
        *membership.problem(membership.MALFORMED, refused.text),
    )


def _read(
    prefix: bytes, start: bytes, limit: int, who: Authorizer, connection: Connection, *, exact: bool
) -> tuple[scans.Page, bytes]:
    page = scans.read(connection, who.ranges(prefix), start, limit)
    following = b"null" if page.next is None else b'"%b"' % quote(page.next, safe="").encode()
    return page, b'{"entries":%b,"next":%b}' % (entries(page.rows, exact=exact), following)


def _bytes(params: Params, name: str) -> bytes:
    return params.query.get(name, ("",))[0].encode("utf-8", "surrogateescape")


def _limit(params: Params) -> int:
    text = params.query.get("limit", (str(LIMIT_DEFAULT),))[0]
    if not (
        text.isascii()
        and text.isdecimal()
        and len(text) < len(str(LIMIT_MAX)) + 1
        and int(text) <= LIMIT_MAX
    ):
        raise RequestRefused(400, f"limit is {text!r}; expected a number from 0 to {LIMIT_MAX}")
    return int(text)
