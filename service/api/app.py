"""Creates the Flask application of a worker, with the whole API.

Before Flask's router runs, :class:`PathGuard` decodes and checks the path of each request as Go
does. If the path contains a key, :class:`PathGuard` removes the key from the path, and stores the
key in the WSGI environment.
"""

import logging
from collections.abc import Callable
from time import perf_counter
from typing import TYPE_CHECKING, Any
from wsgiref.types import StartResponse, WSGIApplication

from flask import Flask, Response, request
from werkzeug.exceptions import HTTPException
from werkzeug.routing import Rule

from kvorum.errors import UNKNOWN
from service.api.access import Access
from service.api.acl import routes as acl
from service.api.acl import switch_routes
from service.api.cluster import check, leadership, members, node, reload
from service.api.http import origins, paths
from service.api.http.compression import Compression
from service.api.http.errors import OUTCOME, READ_METHODS, TEXT, RequestRefused, backend_failure
from service.api.http.params import request_id
from service.api.http.responses import REQUEST_ID, from_file, respond
from service.api.http.routing import Route
from service.api.http.types import Answer
from service.api.keys import routes as kv
from service.api.keys import scan
from service.api.keys.endpoints import KeyValue
from service.api.monitoring import health, log_routes, telemetry
from service.api.monitoring.log_stream import Monitoring
from service.api.monitoring.metrics import Requests
from service.api.monitoring.request_log import RequestLog
from service.api.monitoring.security_log import Audit
from service.api.openapi import routes as openapi
from service.api.sessions import routes as sessions
from service.api.sessions.endpoints import Sessions
from service.api.txn import routes as txn
from service.api.txn.endpoints import Transactions
from service.errors import BackendError
from service.features.backup import routes as snapshot
from service.features.backup.restore import Restoring
from service.features.backup.save import Saving
from service.features.catalog import agent_routes, operator_routes
from service.features.catalog import routes as catalog
from service.features.events import routes as event
from service.features.events.endpoints import Events
from service.features.ui import access_routes, browse_routes, files, overview_routes, syntax_routes
from service.features.ui.traffic import is_traffic
from service.ipc.client import AgentClient
from service.ipc.protocol import Configured, NodeState
from service.ipc.report import read
from service.process.logs import BUDGET
from service.settings import Settings
from service.settings.reloadable import ReloadableSettings
from service.store.reader import Reader
from service.worker.spool import Spool

if TYPE_CHECKING:
    from service.features.redis_cache.reads import Cache

log = logging.getLogger(__name__)
log.addFilter(BUDGET)

EXTENSION = "kvorum"


class PlainResponse(Response):
    """A response without a default Content-Type."""

    default_mimetype = None


class Services:
    """The objects that all routes of a worker share. They are stored in
    ``app.extensions["kvorum"]``.
    """

    def __init__(self, backend: AgentClient, state: Reader, settings: Settings) -> None:
        self.backend = backend
        self.live = ReloadableSettings(settings)
        self.requests = Requests()
        self.cache = _open_cache(self.live, backend, state) if settings.redis_url else None
        self.access = Access(backend, state, self.live)
        self.audit = Audit(self.access.permissions)
        self.kv = KeyValue(self.access, self.live, self.cache)
        self.txn = Transactions(backend, self.access, self.live)
        self.events = Events(backend, self.access, settings)
        self.sessions = Sessions(backend, self.access, self.live)
        self.monitoring = Monitoring(backend)
        self.saving = Saving(backend, self.access, settings)
        self.restoring = Restoring(backend, self.access, self.live)
        self.compression = Compression()
        self.request_log = RequestLog(backend)
        backend.on_configured = self._configure
        backend.on_state = self._state_changed

    def _state_changed(self, state: NodeState) -> None:
        self.request_log.on = state.log_requests
        self.access.blocking.state_changed(state)

    def _configure(self, configured: Configured) -> None:
        """Use the settings that the agent has sent."""
        self.live.take(configured.values)
        was_open = not self.access.permissions.enabled
        epoch = self.access.permissions.epoch
        self.access.permissions.configure(self.live.now)
        if self.access.permissions.epoch != epoch:
            self.access.blocking.permissions_changed()
        if was_open and self.live.now.acl_enabled:
            self.access.blocking.refuse_unchecked()


def _open_cache(live: ReloadableSettings, backend: AgentClient, state: Reader) -> "Cache":
    from service.features.redis_cache.reads import Cache  # noqa: PLC0415 - slow to import, and only nodes with Redis need it

    return Cache(live, ClusterId(backend), state)


class ClusterId:
    """Returns the cluster's id. The worker asks the agent for the id. Once the agent has returned
    an id, the worker does not ask again.
    """

    def __init__(self, backend: AgentClient) -> None:
        self._backend = backend
        self._known = ""

    def __call__(self) -> str:
        """Return the id, or an empty text if the id is not known yet."""
        if not self._known:
            try:
                self._known = read(self._backend.status()).cluster_id
            except BackendError as error:
                log.debug("the id of the cluster is not known yet: %s", error)
        return self._known


def create_app(backend: AgentClient, state: Reader, settings: Settings) -> Flask:
    """Create the application of a worker.

    :param backend: the agent of this node.
    :param state: the local copy of the replicated state.
    :param settings: the settings at the start of the process. The agent sends later changes.
    """
    app = Flask(__name__, static_folder=None, template_folder=None)
    app.response_class = PlainResponse
    app.url_map.merge_slashes = False
    app.url_map.redirect_defaults = False
    services = Services(backend, state, settings)
    app.extensions[EXTENSION] = services
    about = node.Node(backend, services.live)
    for route in [
        *kv.routes(services.kv),
        *txn.routes(services.txn),
        *scan.routes(backend, services.access),
        *event.routes(services.events),
        *sessions.routes(services.sessions),
        *node.routes(about),
        *agent_routes.routes(about, services.access),
        *catalog.routes(about, services.access),
        *operator_routes.routes(about, services.access),
        *log_routes.routes(services.monitoring),
        *snapshot.routes(services.saving, services.restoring),
        *telemetry.routes(about),
        *reload.routes(about),
        *members.routes(about, services.access),
        *switch_routes.routes(backend, services.access),
        *leadership.routes(about),
        *check.routes(about),
        *openapi.routes(),
        *overview_routes.routes(about),
        *browse_routes.routes(backend, services.access),
        *access_routes.routes(about, services.access),
        *syntax_routes.routes(services.access.permissions),
        *health.routes(about, services.requests, services.access.blocking),
        *acl.routes(backend, services.access, settings),
    ]:
        _add(app, services.access.permissions.guard(route), services)
    app.after_request(_echo_request_id)
    app.register_error_handler(404, lambda _: PlainResponse(status=404))
    app.register_error_handler(Exception, _unexpected)
    app.wsgi_app = PathGuard(app.wsgi_app, services)  # type: ignore[method-assign]  # the documented way to put a layer around Flask
    return app


def _add(app: Flask, route: Route, services: Services) -> None:
    # Let Flask pass every HTTP method to the view, because Consul's response to a wrong method
    # differs from Flask's.
    app.url_map.add(Rule(route.path, endpoint=route.path, methods=None))
    app.view_functions[route.path] = _flask_view(route, services.audit, services.compression)


def _flask_view(route: Route, audit: Audit, compression: Compression) -> Callable[[], Response]:
    def view(**_variables: str) -> Response:
        environ = request.environ
        was_open = not audit.permissions.enabled
        answer = route.answer(environ)
        if was_open and audit.permissions.enabled and environ["REQUEST_METHOD"] == "GET":
            answer = route.answer(environ)  # access control was turned on while the request waited
        path = environ["PATH_INFO"] + environ.get(paths.KEY, b"").decode("latin-1")
        status, headers, body = answer
        if isinstance(body, bytes):
            whole = audit.complete(
                environ, environ["REQUEST_METHOD"], path, (status, headers, body)
            )
            status, headers, body = compression.apply(environ, whole)
        else:  # a stream, such as a snapshot, is only logged
            audit.complete(environ, environ["REQUEST_METHOD"], path, (status, [], b""))
        if isinstance(body, Spool):
            headers, body = [*headers, ("Content-Length", str(len(body)))], from_file(environ, body)
        return PlainResponse(body, status, headers)

    return view


def _echo_request_id(response: Response) -> Response:
    if named := request_id(request.environ):
        response.headers[REQUEST_ID] = named
    return response


def _unexpected(error: Exception) -> Response:
    if isinstance(error, HTTPException):
        return PlainResponse(error.description, error.code, [TEXT])
    status, headers, body = failure(error, request.method)
    return PlainResponse(body, status, headers)


def failure(error: Exception, method: str) -> Answer:
    """Create the response to a request whose view raised an exception."""
    if isinstance(error, BackendError):
        return backend_failure(error, method)
    log.error("a request failed", exc_info=error)
    headers = [TEXT] if method in READ_METHODS else [TEXT, (OUTCOME, UNKNOWN)]
    return 500, headers, b"internal error; the log of this node says more"


class PathGuard:
    """Checks the origin and the path of each request before Flask's router runs, and counts the
    responses. Requests for the files of the web UI end here.

    A request for an unclean path, such as ``/v1//kv/a``, is redirected to the clean path. A path
    with unprintable characters is refused. If any other path contains a key, the key is removed
    from the path, and stored in the WSGI environment under :data:`service.api.http.paths.KEY`.
    """

    def __init__(self, app: WSGIApplication, services: Services) -> None:
        self._app = app
        self._live = services.live
        self._permissions = services.access.permissions
        self._requests = services.requests
        self._log = services.request_log

    def __call__(self, environ: dict[str, Any], start_response: StartResponse) -> Any:
        """Handle a request through WSGI."""
        began = perf_counter()
        method = environ["REQUEST_METHOD"]
        target = paths.raw_uri(environ)
        seen: list[int] = []
        from_browser = origins.is_browser(environ)

        def start(status: str, headers: list[tuple[str, str]], *rest: Any) -> Any:
            seen.append(int(status[:3]))
            if from_browser and environ["PATH_INFO"].startswith(origins.API):
                headers = [*headers, *origins.PRIVATE_HEADERS]
            return start_response(status, headers, *rest)

        try:
            answer = self._guard(environ, method, from_browser)
        except RequestRefused as refused:
            answer = refused.answer(method)
        body = self._app(environ, start) if answer is None else respond(environ, start, answer)
        status, seconds = seen[-1] if seen else 500, perf_counter() - began
        if self._log.on:
            self._log.note(method, target, status, seconds)
        self._requests.count(
            method,
            status,
            seconds,
            waited="index=" in environ.get("QUERY_STRING", ""),
            traffic=is_traffic(environ["PATH_INFO"]),
        )
        return body

    def _guard(self, environ: dict[str, Any], method: str, from_browser: bool) -> Answer | None:
        if from_browser and not self._permissions.enabled:
            origins.check_host(environ, self._live.now)
        if page := files.serve(environ, paths.raw_uri(environ)):
            return page
        target = paths.parse(paths.raw_uri(environ))
        path = target.path
        if from_browser:
            origins.check_site(environ, path, self._live.now.api_origins)
        if path == b"*":
            return (200, [], b"") if method == "OPTIONS" else (400, [], b"")
        if not paths.is_clean(path):
            # In a redirect, Go's server keeps the question mark before an empty query, unless the
            # redirect only adds a slash to the path.
            mark = "" if not target.query and paths.lacks_slash(path) else target.mark
            return paths.redirect(paths.clean(path), mark + target.query, method)
        environ["QUERY_STRING"] = target.query
        path, behind = paths.split(path)
        if behind is not None:
            environ[paths.KEY] = behind
        environ["PATH_INFO"] = path.decode("latin-1")
        environ["SCRIPT_NAME"] = ""
        return origins.check_content_type(environ)
