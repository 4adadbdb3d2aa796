"""Gunicorn configuration, derived from the node settings in the environment.

See Gunicorn's settings reference for the module-level variables. Workers load the application after
forking, because sockets and greenlets can't be shared. They're stateless, so Gunicorn can replace
them at any time.
"""

import gc
import os
import sys
from itertools import count
from typing import Any

import gunicorn.glogging

from service.process.lifetime import die_with_parent
from service.process.logs import make_handler
from service.process.memory_limit import memory_hint
from service.process.open_files import max_connections
from service.settings import load
from service.settings.reloadable import WORKER_VARIABLE
from service.settings.rules import https_files
from service.supervisor.web_startup import NodeWorker, bind_ports
from service.worker.drain import BACKLOG, STOP_SECONDS

_settings = load(os.environ)

_https = https_files(_settings)
bind = [_settings.api_bind] if _settings.api_http else []
if _https is not None:
    bind.append(_settings.api_tls_bind)
workers = _settings.workers
worker_class = NodeWorker
on_starting = bind_ports
worker_connections = max_connections(_settings.connections_max)
backlog = BACKLOG
preload_app = False
keepalive = 75
# Gunicorn replaces a worker whose event loop is blocked for this many seconds.
timeout = 30
graceful_timeout = STOP_SECONDS


class NoAccessLog(gunicorn.glogging.Logger):  # type: ignore[misc]  # gunicorn has no types
    """A Gunicorn logger with access logging disabled. ``/metrics`` counts requests instead.

    When ``logconfig_dict`` is set, Gunicorn creates a log record per request even without
    ``accesslog``, which costs 20% of a worker's time.
    """

    @property
    def access_log_enabled(self) -> bool:
        """Always False, so that gunicorn creates no log records for requests."""
        return False

    def info(self, msg: str, *args: Any, **kwargs: Any) -> None:
        """Log routine events at debug level, since the name ``gunicorn.error`` looks alarming."""
        self.debug(msg, *args, **kwargs)

    def error(self, msg: str, *args: Any, **kwargs: Any) -> None:
        """Log an error. If it reports a killed worker, append a hint about memory limits."""
        message = f"{msg} {memory_hint()}" if "out of memory" in str(msg) else msg
        super().error(message, *args, **kwargs)


logger_class = NoAccessLog
accesslog = None
errorlog = "-"
loglevel = _settings.log_level
logconfig_dict = {
    "version": 1,
    "disable_existing_loggers": False,
    "root": {"level": _settings.log_level.upper(), "handlers": ["lines"]},
    # NOTSET: use the level of the root logger. Workers change that level after a reload.
    "loggers": {
        "gunicorn.error": {"level": "NOTSET", "handlers": [], "propagate": True},
        "gunicorn.access": {"handlers": [], "propagate": False},
    },
    "handlers": {
        "lines": {
            "()": make_handler,
            "form": _settings.log_format,
            "node": _settings.name,
            "stream": sys.stderr,
        }
    },
}
control_socket_disable = True
proc_name = "kvorum-web"


def pre_fork(server: Any, worker: Any) -> None:
    """Assign a new worker the lowest unused number.

    The number is a metric label, so reusing it keeps replacement workers from creating new time
    series.
    """
    taken = {other.number for other in server.WORKERS.values()}
    worker.number = next(number for number in count(1) if number not in taken)
    # Garbage collection writes to every object, which would defeat copy-on-write page sharing.
    gc.freeze()


def post_fork(_server: Any, worker: Any) -> None:
    """Initialize a new worker process and make sure that it can't outlive its parent."""
    die_with_parent(worker.ppid)
    os.environ[WORKER_VARIABLE] = str(worker.number)
    worker.https_files = _https
    worker.agent_socket = _settings.socket_path
