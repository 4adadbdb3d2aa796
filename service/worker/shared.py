"""State shared by all of a worker's connections."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from service.worker.application import WorkerApplication
from service.worker.buffers import Buffers
from service.worker.response import Date


@dataclass(slots=True, kw_only=True)
class WorkerContext:
    """The application, hooks, and buffers shared by a worker's connections.

    :ivar environ: WSGI environ entries common to all requests.
    :ivar is_last: returns whether the server has disabled keep-alive.
    :ivar finished: called when a connection that was being watched for a disconnect closes.
    :ivar admit: admission check, called with each raw request head while the worker is overloaded.
        It raises an exception to reject the request.
    """

    application: WorkerApplication
    environ: Mapping[str, Any]
    is_last: Callable[[], bool]
    finished: Callable[[Any], None] = lambda _: None
    date: Date = field(default_factory=Date)
    buffers: Buffers = field(default_factory=Buffers)
    admit: Callable[[bytes], None] | None = None


def greenlet_client(greenlet: Any) -> str:
    """Return the address of the client that a greenlet is serving, or an empty string."""
    return getattr(greenlet, "client", "")
