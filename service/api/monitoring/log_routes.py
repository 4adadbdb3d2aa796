"""``/v1/agent/monitor``: streams the log of this node's agent until the client disconnects."""

import logging
import socket
from collections.abc import Callable

import gevent.select

from service.api.http.errors import TEXT, RequestRefused
from service.api.http.params import parse_for_write
from service.api.http.routing import READ_ONLY, Route, Stream
from service.api.http.types import Answer, Environ
from service.api.monitoring.log_stream import Monitoring, as_json, as_text

_LEVELS = {
    "TRACE": 1,
    "DEBUG": logging.DEBUG,
    "INFO": logging.INFO,
    "WARN": logging.WARNING,
    "ERR": logging.ERROR,
    "ERROR": logging.ERROR,
}


def routes(monitoring: Monitoring) -> list[Route]:
    """The routes of this module."""

    def monitor(environ: Environ) -> Answer | Stream:
        query = parse_for_write(environ["QUERY_STRING"]).query
        wanted = query.get("loglevel", ("",))[0] or "INFO"
        level = _LEVELS.get(wanted.upper())
        if level is None:
            raise RequestRefused(400, f"Bad request: Unknown log level: {wanted}")
        form = as_json if "logjson" in query else as_text
        return 200, [TEXT], monitoring.follow(level, form, _is_gone(environ))

    return [Route("/v1/agent/monitor", READ_ONLY, monitor)]


def _is_gone(environ: Environ) -> Callable[[], bool]:
    """Return a function that returns whether the client has disconnected. The function needs
    kvorum's own web server. With any other web server, it always returns False, and a disconnection
    is noticed only when sending fails.
    """
    connection = environ.get("gunicorn.socket")

    def is_gone() -> bool:
        if connection is None or not gevent.select.select([connection], [], [], 0)[0]:
            return False
        try:
            return not connection.recv(1, socket.MSG_PEEK)
        except OSError:
            return True

    return is_gone
