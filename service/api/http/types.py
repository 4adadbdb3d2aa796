"""The types that all endpoints use for requests and responses."""

from collections.abc import Mapping
from typing import Any

from service.worker.spool import Spool

Environ = Mapping[str, Any]
"""The WSGI environment of a request (PEP 3333)."""

Headers = list[tuple[str, str]]
Answer = tuple[int, Headers, bytes]
"""The status, headers (without Content-Length) and body of a response."""
LongAnswer = tuple[int, Headers, bytes | Spool]
"""Like :data:`Answer`, but the body may be in a file."""
