"""The types that all endpoints use for requests and responses."""

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from service.worker.spool import Spool

Environ = Mapping[str, Any]
"""The WSGI environment of a request (PEP 3333)."""

ViewFunction = Callable[..., Any]
"""A view function of Flask. Its arguments are the variables of the path."""

Headers = list[tuple[str, str]]
ResponseTuple = tuple[bytes, int, Headers]
"""The body, status and headers (without Content-Length) of a response, in Flask's order."""
LongResponse = tuple[bytes | Spool, int, Headers]
"""Like :data:`ResponseTuple`, but the body may be in a file."""
Stream = tuple[Iterator[bytes], int, Headers]
"""A streaming response. Each piece of the body is sent as soon as the iterator returns it. If the
first piece is empty, only the headers are sent at first. The iterator runs after the view has
returned, so it can't use Flask's ``request`` or ``current_app``.
"""
