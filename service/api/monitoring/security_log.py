"""Logging of denials and administrative changes.

Consul responds the same way to a missing token as to insufficient permissions. kvorum distinguishes
them in ``X-Kvorum-Denied``, leaving the response body unchanged on Consul's routes.
"""

import logging
from collections.abc import Mapping
from typing import Any

import gevent

from kvorum.serving.targets import READ_METHODS
from service.api.acl.permissions import Permissions, request_secret
from service.api.acl.resolver import FORBIDDEN
from service.api.http.errors import DENIAL_HEADER, Denial
from service.api.http.responses import json
from service.api.http.types import ResponseTuple
from service.api.monitoring.access_log import AccessLog
from service.api.native.problems import AS_PROBLEM_ENVIRON_KEY, PROBLEM_CONTENT_TYPE
from service.ipc import membership

log = logging.getLogger(__name__)

DENIAL_STATUSES = frozenset({FORBIDDEN, 409})
"""The status codes that can indicate a denial. Transactions use 409."""

_DETAILS = {
    Denial.MISSING_TOKEN: "The request has no token. On the command line, set KVORUM_HTTP_TOKEN.",
    Denial.UNKNOWN_TOKEN: "The token does not exist or has expired.",
    Denial.INSUFFICIENT_PERMISSION: "The token doesn't have the required permission.",
}
_ADMIN_PATHS = ("/v1/acl/", "/v1/cluster/", "/v1/operator/", "/v1/history/", "/v1/retention")
_LOGIN_PATHS = ("/v1/acl/login", "/v1/acl/logout", "/v1/acl/oidc/callback")
"""Paths that any user can flood, which therefore only appear in the rate-limited access log."""
_SNAPSHOT = "/v1/snapshot"


class SecurityLog:
    """A response hook that logs security events. Denials and reads go to ``access_log``."""

    def __init__(self, permissions: Permissions, access_log: AccessLog) -> None:
        self._access_log = access_log
        self._permissions = permissions

    def log_and_annotate(
        self, environ: Mapping[str, Any], method: str, path: str, response: ResponseTuple
    ) -> ResponseTuple:
        """Log any security event and return the response, adding the reason if it's a denial."""
        _, status, headers = response
        if status in DENIAL_STATUSES and (denial := dict(headers).get(DENIAL_HEADER)):
            return self._denied(environ, method, path, response, Denial(denial))
        if self._access_log.on:
            self._access_log.record_read(environ, method, path, response)
        is_change = (
            method not in READ_METHODS
            and path.startswith(_ADMIN_PATHS)
            and path not in _LOGIN_PATHS
        )
        if status < 300 and (path == _SNAPSHOT or is_change):
            log.info("completed %s %.500s for %s", method, path, self._client(environ))
        return response

    def _denied(
        self,
        environ: Mapping[str, Any],
        method: str,
        path: str,
        response: ResponseTuple,
        reason: Denial,
    ) -> ResponseTuple:
        body, status, headers = response
        if reason is Denial.INSUFFICIENT_PERMISSION and not request_secret(environ):
            reason = Denial.MISSING_TOKEN
        self._access_log.record_denial(environ, method, path, reason.value)
        headers = [(name, value) for name, value in headers if name != DENIAL_HEADER]
        headers.append(reason.header)
        if AS_PROBLEM_ENVIRON_KEY in environ:
            # The "denied" problem type is shared with the membership API, which defines it.
            _, problem = membership.problem(membership.DENIED, _DETAILS[reason])
            headers = [
                PROBLEM_CONTENT_TYPE,
                *(header for header in headers if header[0] != "Content-Type"),
            ]
            body = json(problem)
        return body, status, headers

    def _client(self, environ: Mapping[str, Any]) -> str:
        """Describe a client by its address and accessor ID."""
        accessor = self._permissions.cached_accessor(environ)
        # The fast path has no REMOTE_ADDR, but the web server stores the address on the greenlet.
        address = environ.get("REMOTE_ADDR") or getattr(gevent.getcurrent(), "client", "a client")
        return f"{address} with token {accessor}" if accessor else str(address)
