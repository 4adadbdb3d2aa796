"""The ``/v1/session/`` endpoints, which create, renew, destroy, and list sessions."""

import uuid
from collections.abc import Callable

from flask import Blueprint, request

from service.api.access import read_body
from service.api.acl.guard import checked_in_view, permission
from service.api.acl.permissions import PLACEHOLDER_INDEX_HEADERS
from service.api.acl.records import read_params
from service.api.acl.resolver import denied
from service.api.http import params as parameters
from service.api.http.errors import ApiError
from service.api.http.params import Params
from service.api.http.responses import JSON, OK, json, json_response, pretty, sessions
from service.api.http.types import Headers, ResponseTuple
from service.api.keys.conditions import INDEX, write_response
from service.api.openapi.operations import documented
from service.api.reads.queries import SESSIONS_TABLE, Query, Result, Source
from service.api.services import request_origin, request_params, services
from service.api.sessions import body as session_body
from service.api.sessions import openapi
from service.api.sessions.ownership import forbidden_session_error, writable_names
from service.api.writes import IDEMPOTENCY_KEY
from service.domain.acl.authorizer import ALLOW_ALL, Authorizer
from service.domain.acl.rules import READ, WRITE
from service.domain.codec import encode
from service.domain.commands import SessionCreate, SessionDestroy, SessionRenew
from service.domain.results import (
    OperationFailed,
    WriteResult,
    decode,
    decode_session,
)
from service.domain.sessions import canonical_id
from service.domain.stored_texts.failures import text_of
from service.store.reader import Reader
from service.store.rows import sessions as session_rows

blueprint = Blueprint("sessions", __name__, url_prefix="/v1/session")

_FILTERED_BY_NODE = checked_in_view(
    "Only returns sessions on nodes for which the token has session:read."
)
_REQUIRES_WRITE = checked_in_view("Requires session:write for the session's node.")
_REQUIRES_OWNERSHIP = checked_in_view(
    "Requires session:write. Using another token's session also requires key:write on its keys."
)


@blueprint.get("/info/<bytes:session_id>")
@permission(_FILTERED_BY_NODE)
@documented(openapi.GET_SESSION)
def show_session(session_id: bytes) -> ResponseTuple:
    """Return an array containing the session, or an empty array if it doesn't exist."""
    params = read_params()
    id_ = _required(session_id, "Missing session")
    return _read(params, lambda: Query(_SESSION, _canonical(id_).encode()))


@blueprint.get("/node/<bytes:name>")
@permission(_FILTERED_BY_NODE)
@documented(openapi.LIST_NODE_SESSIONS)
def list_sessions_of_node(name: bytes) -> ResponseTuple:
    """List a node's sessions."""
    params = read_params()
    node = _required(name, "Missing node name")
    return _read(params, lambda: Query(_SESSIONS, node.lower().encode("utf-8", "surrogateescape")))


@blueprint.get("/list")
@permission(_FILTERED_BY_NODE)
@documented(openapi.LIST_SESSIONS)
def list_sessions() -> ResponseTuple:
    """List all sessions."""
    return _read(read_params(), lambda: Query(_SESSIONS))


@blueprint.put("/create")
@permission(_REQUIRES_WRITE)
@documented(openapi.CREATE_SESSION)
def create() -> ResponseTuple:
    """Create a session and return its ID."""
    params = _write_params()
    environ = request.environ
    access = services().access
    settings = services().settings
    access.permissions.local(environ)  # reject an unknown token before doing any work
    fields, lock_delay_ns = session_body.parse(
        read_body(environ, settings.kv_value_bytes_max, "kv_value_bytes_max"), settings.name
    )
    access.check_datacenter(params)
    if not fields.node:
        raise ApiError(500, "Must provide Node")
    authorizer = access.permissions.require(environ, WRITE, "session", fields.node)
    session = session_body.check(fields, lock_delay_ns, str(uuid.uuid4()), _is_node)
    origin = request_origin(authorizer.accessor)
    command = SessionCreate(session, origin, writable_names(authorizer))
    # Exclude a defaulted node name from the idempotency digest, since a retry may go to another
    # node.
    requested = SessionCreate(
        session if fields.has_explicit_node else session._replace(node=""), origin
    )
    with access.sessions.reserve_quota(authorizer):
        outcome = access.writes.propose(command, environ, session.id.encode(), requested=requested)
    result = decode(outcome.result)
    if not result.ok:
        raise ApiError(500, f"session ID {session.id} is already in use; try again")
    response = json_response(json({"ID": outcome.memo.decode()}), indent=params.pretty)
    return _with_write_headers(result.index, response, outcome.headers)


@blueprint.put("/destroy/<bytes:session_id>")
@permission(_REQUIRES_OWNERSHIP)
@documented(openapi.DESTROY_SESSION)
def destroy(session_id: bytes) -> ResponseTuple:
    """Destroy a session. This succeeds even if the session doesn't exist."""
    params = _write_params()
    id_ = _required(session_id, "Missing session")
    access = services().access
    environ = request.environ
    access.check_datacenter(params)
    authorizer, index_if_missing = _authorize_write(id_, "Session lookup failed: ")
    # An idempotent retry has to go through the log to get its original result.
    if index_if_missing and not (
        IDEMPOTENCY_KEY in environ and authorizer.allows_any(WRITE, "session")
    ):
        return write_response(WriteResult(ok=True, index=index_if_missing), params, [])
    outcome = access.writes.propose(
        SessionDestroy(_canonical(id_), request_origin(authorizer.accessor)), environ
    )
    return write_response(decode(outcome.result), params, outcome.headers)


@blueprint.put("/renew/<bytes:session_id>")
@permission(_REQUIRES_OWNERSHIP)
@documented(openapi.RENEW_SESSION)
def renew(session_id: bytes) -> ResponseTuple:
    """Renew a session, and return it once the renewal is committed."""
    params = read_params()
    id_ = _required(session_id, "Missing session")
    services().access.check_datacenter(params)
    # Without ACLs, don't wait to catch up with the leader, or a slow follower would cost its
    # clients their locks. A node that missed `acl enable` can only extend an existing session.
    index_if_missing = _authorize_write(id_)[1] if services().permissions.enabled else 0
    if not index_if_missing:
        result = decode_session(services().backend.propose(encode(SessionRenew(_canonical(id_)))))
        if result.session is not None:
            response = json_response(sessions([result.session]), indent=params.pretty)
            return _with_write_headers(result.index, response, [])
    raise ApiError(404, f"Session id '{id_}' not found")


def _read(params: Params, make_query: Callable[[], Query]) -> ResponseTuple:
    """Respond with the matching sessions that the client can read."""
    access = services().access
    try:
        access.check_datacenter(params)
        # If both the token and the id are invalid, report the token.
        access.permissions.local(request.environ)
        query = make_query()._replace(token=access.permissions.token(request.environ))
        result = access.read(query, params)
    except ApiError as rejection:
        raise rejection.with_headers(rejection.headers or PLACEHOLDER_INDEX_HEADERS) from None
    body = result.body if isinstance(result.body, bytes) else b"[]"
    return pretty(body) if params.pretty else body, OK, [JSON, *access.headers(result, params)]


def _read_sessions(query: Query, state: Reader, authorizer: Authorizer) -> Result:
    """Read sessions, filtered by ACL. ``query.key`` is an ID, a node name, or empty for all."""
    name = query.key.decode("utf-8", "replace")  # SQLite accepts only valid text
    id_, node = (name, None) if query.source.single else (None, name or None)
    if not authorizer.allows_any(READ, "session"):
        id_ = ""  # matches no session, but still gets us the index
    listing = state.sessions(id_, node)
    readable = [
        session for session in listing.sessions if authorizer.allows(READ, "session", session.node)
    ]
    filtered = not query.key and not authorizer.allows_all(READ, b"", "session")
    return Result(listing.index, listing.applied, None, sessions(readable), filtered=filtered)


_SESSION = Source(_read_sessions, SESSIONS_TABLE, single=True)
_SESSIONS = Source(_read_sessions, SESSIONS_TABLE)


def _authorize_write(name: str, error_prefix: str = "") -> tuple[Authorizer, int]:
    """Require ``session:write`` on the session's node, and check session ownership.

    A missing session passes, since there's no node to check, but the caller must then avoid
    proposing a log entry for a client that may be unauthorized.

    :param error_prefix: prepended to the error message for an invalid session ID.
    :returns: the client's permissions and, for a missing session, the index to respond with. The
        index is 0 if the session exists or ACLs are disabled.
    """
    permissions = services().permissions
    authorizer = permissions.fresh(request.environ)
    if authorizer is ALLOW_ALL:
        return authorizer, 0
    id_ = _canonical(name, error_prefix)
    access = services().access
    session, index = access.reads.in_short_transaction(
        lambda state: (session_rows.find(state, id_), session_rows.table_index(state))
    )
    if session is None:
        return authorizer, index
    if not authorizer.allows(WRITE, "session", session.node):
        raise denied(WRITE, "session")
    if access.sessions.forbidden_ids(authorizer, [id_]):
        raise forbidden_session_error()
    return authorizer, 0


def _is_node(name: str) -> bool:
    """Return whether a cluster member has this name, ignoring case."""
    if name.lower() == services().settings.name.lower():
        return True
    return any(member.name.lower() == name.lower() for member in services().report().members)


def _with_write_headers(
    index: int, response: ResponseTuple, extra_headers: Headers
) -> ResponseTuple:
    """Add ``X-Kvorum-Index`` and ``extra_headers`` to a response."""
    body, status, headers = response
    return body, status, [*headers, (INDEX, str(index)), *extra_headers]


def _write_params() -> Params:
    """Parse the parameters of a write, ignoring ``Cache-Control`` and the consistency mode."""
    return request_params(parameters.parse_for_write)


def _required(name: bytes, error_message: str) -> str:
    """Decode a path variable, rejecting an empty one with the message ``error_message``."""
    if not name:
        raise ApiError(400, error_message)
    return name.decode("utf-8", "surrogateescape")


def _canonical(name: str, error_prefix: str = "") -> str:
    try:
        return canonical_id(name)
    except OperationFailed as rejection:
        raise ApiError(500, error_prefix + text_of(rejection.failure)) from None
