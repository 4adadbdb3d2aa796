"""Implements ``/v1/session/``."""

import uuid
from collections.abc import Callable

from service.api.access import Access, read_body
from service.api.acl.resolver import DENIED, FORBIDDEN
from service.api.http import params as parameters
from service.api.http.errors import RequestRefused, backend_failure
from service.api.http.params import Params
from service.api.http.paths import KEY
from service.api.http.responses import JSON, OK, json, json_answer, pretty, sessions
from service.api.http.types import Answer, Environ, Headers
from service.api.keys.conditions import INDEX, written
from service.api.reads.queries import Kind, Query
from service.api.sessions import body as session_body
from service.api.writes import IDEMPOTENCY_KEY
from service.domain.acl.authorizer import EVERYTHING, Authorizer
from service.domain.acl.rules import WRITE
from service.domain.commands import SessionCreate, SessionDestroy, SessionRenew, encode
from service.domain.results import WriteResult, decode, decode_session
from service.domain.sessions import SessionIdRefused, canonical_id
from service.errors import BackendError
from service.ipc.client import AgentClient
from service.ipc.report import read
from service.settings.reloadable import ReloadableSettings

READ_METHODS = ("OPTIONS", "GET")
WRITE_METHODS = ("OPTIONS", "PUT")
_FAILED_READ_HEADERS = (
    ("X-Consul-Index", "1"),
    ("X-Consul-Knownleader", "false"),
    ("X-Consul-Lastcontact", "0"),
)


class Sessions:
    """Handles a worker's requests to ``/v1/session/``.

    :param access: provides the reads and the blocking queries.
    """

    def __init__(self, backend: AgentClient, access: Access, live: ReloadableSettings) -> None:
        self._backend = backend
        self._access = access
        self._node = live.now.name
        self._live = live

    # -- reads --

    def info(self, environ: Environ) -> Answer:
        """GET: return an array with the session; an empty array if the session does not exist."""
        return self._read(
            environ, "Missing session", lambda name: Query(Kind.SESSION, _canonical(name).encode())
        )

    def of_node(self, environ: Environ) -> Answer:
        """GET: list the sessions of a node."""
        return self._read(
            environ,
            "Missing node name",
            lambda name: Query(Kind.NODE_SESSIONS, name.lower().encode("utf-8", "surrogateescape")),
        )

    def all(self, environ: Environ) -> Answer:
        """GET: list all sessions."""
        return self._read(environ, "", lambda _: Query(Kind.SESSIONS, b""))

    def _read(self, environ: Environ, missing: str, query_for: Callable[[str], Query]) -> Answer:
        """Return the sessions that the client may read.

        :param missing: the error text if the id or name at the end of the path is missing; empty if
            the path does not need an id or a name.
        """
        try:
            params = _options(environ)
            name = _name(environ, missing)
            try:
                self._access.check_datacenter(params)
                if self._access.permissions.enabled:
                    # If both the token and the id are invalid, report the token.
                    self._access.permissions.local(environ)
                query = query_for(name)._replace(token=self._access.permissions.token(environ))
                result = self._access.read(query, params)
            except RequestRefused as refused:
                raise RequestRefused(refused.status, refused.text, _headers_of(refused)) from None
        except RequestRefused as refused:
            return refused.answer("GET")
        except BackendError as error:
            return backend_failure(error, "GET")
        body = result.body if isinstance(result.body, bytes) else b"[]"
        return (
            OK,
            [JSON, *self._access.headers(result, params)],
            pretty(body) if params.pretty else body,
        )

    # -- writes --

    def create(self, environ: Environ) -> Answer:
        """PUT: create a session, and return its id."""
        return self._write(environ, "", self._create, _few_options)

    def destroy(self, environ: Environ) -> Answer:
        """PUT: end a session. The request also succeeds if the session does not exist."""
        return self._write(environ, "Missing session", self._destroy, _few_options)

    def renew(self, environ: Environ) -> Answer:
        """PUT: renew a session, and return the session. The response is sent after the renewal was
        committed.
        """
        return self._write(environ, "Missing session", self._renew, _options)

    def _write(
        self,
        environ: Environ,
        missing: str,
        execute: Callable[[Environ, Params, str], Answer],
        options: Callable[[Environ], Params],
    ) -> Answer:
        try:
            return execute(environ, options(environ), _name(environ, missing))
        except RequestRefused as refused:
            return refused.answer("PUT")
        except BackendError as error:
            return backend_failure(error, "PUT")

    def _create(self, environ: Environ, params: Params, _name: str) -> Answer:
        self._access.permissions.local(environ)  # refuse an unknown token before any work is done
        found, lock_delay_ns = session_body.parse(
            read_body(environ, self._live.now.kv_value_bytes_max, "kv_value_bytes_max"), self._node
        )
        self._access.check_datacenter(params)
        actor = (
            self._access.permissions.require(environ, WRITE, "session", found.node).accessor
            if found.node
            else ""
        )
        session = session_body.check(found, lock_delay_ns, str(uuid.uuid4()), self._is_node)
        done = self._access.writes.propose(
            SessionCreate(session, parameters.origin(environ, actor)), environ, session.id.encode()
        )
        result = decode(done.result)
        if not result.ok:
            raise RequestRefused(500, f"the id {session.id} is in use; try again")
        return _applied(
            result.index,
            json_answer(json({"ID": done.memo.decode()}), indent=params.pretty),
            done.headers,
        )

    def _destroy(self, environ: Environ, params: Params, name: str) -> Answer:
        self._access.check_datacenter(params)
        who, gone_at = self._may_write(environ, name, "Session lookup failed: ")
        # A client that repeats its request gets the stored result, which needs a log entry.
        if gone_at and not (IDEMPOTENCY_KEY in environ and who.may_on_any(WRITE, "session")):
            return written(WriteResult(ok=True, index=gone_at), params, [])
        done = self._access.writes.propose(
            SessionDestroy(_canonical(name), parameters.origin(environ, who.accessor)), environ
        )
        return written(decode(done.result), params, done.headers)

    def _renew(self, environ: Environ, params: Params, name: str) -> Answer:
        self._access.check_datacenter(params)
        _, gone_at = self._may_write(environ, name)
        if not gone_at:
            result = decode_session(self._backend.propose(encode(SessionRenew(_canonical(name)))))
            if result.session is not None:
                answer = json_answer(sessions([result.session]), indent=params.pretty)
                return _applied(result.index, answer, [])
        raise RequestRefused(404, f"Session id '{name}' not found")

    def _may_write(self, environ: Environ, name: str, prefix: str = "") -> tuple[Authorizer, int]:
        """Refuse a change of a session if the client may not write the sessions of the node to
        which this session belongs. No rule applies to a missing session, so such a request has no
        permission for a log entry.

        :param prefix: the beginning of the error text for an invalid session id.
        :returns: the client's permissions, and an index at which the session is missing. The index
            is 0 if the session exists, or if access control is off.
        """
        permissions = self._access.permissions
        if not permissions.enabled:
            return EVERYTHING, 0
        who = permissions.fresh(environ)
        try:
            id_ = canonical_id(name)
        except SessionIdRefused as refused:
            raise RequestRefused(500, f"{prefix}{refused}") from None
        found = self._access.reads.session(id_)
        if not all(who.may(WRITE, "session", session.node) for session in found.sessions):
            raise RequestRefused(FORBIDDEN, DENIED)
        return who, 0 if found.sessions else found.index

    def _is_node(self, name: str) -> bool:
        """Whether a node of the cluster has this name, ignoring case."""
        if name.lower() == self._node.lower():
            return True
        return any(
            member.name.lower() == name.lower() for member in read(self._backend.status()).members
        )


def _applied(index: int, answer: Answer, more: Headers) -> Answer:
    """Add headers to the response to a write: the index of the write, and the headers in
    ``more``.
    """
    status, headers, body = answer
    return status, [*headers, (INDEX, str(index)), *more], body


def _options(environ: Environ) -> Params:
    """Parse the parameters of a read or a renewal. A renewal has the same parameters as a read,
    because its response also contains the session.
    """
    params = parameters.parse(environ["QUERY_STRING"])
    parameters.check_headers(environ, params)
    return params


def _few_options(environ: Environ) -> Params:
    """Parse the parameters of a write. Unlike a read, a write ignores ``Cache-Control`` and the
    consistency mode.
    """
    params = parameters.parse_for_write(environ["QUERY_STRING"])
    parameters.check_namespace(environ, params)
    return params


def _headers_of(refused: RequestRefused) -> tuple[tuple[str, str], ...]:
    """Return the headers for the error response to a read."""
    return refused.headers or _FAILED_READ_HEADERS


def _name(environ: Environ, missing: str) -> str:
    raw: bytes = environ.get(KEY, b"")
    if missing and not raw:
        raise RequestRefused(400, missing)
    return raw.decode("utf-8", "surrogateescape")


def _canonical(name: str) -> str:
    try:
        return canonical_id(name)
    except SessionIdRefused as refused:
        raise RequestRefused(500, str(refused)) from None
