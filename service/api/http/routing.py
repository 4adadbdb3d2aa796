"""Defines routes. A route consists of a path, its methods, and a function that takes the WSGI
environment and returns a response.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from service.api.http.errors import TEXT, RequestRefused
from service.api.http.params import check_query
from service.api.http.types import Headers, LongAnswer

READ_ONLY = ("OPTIONS", "GET")
WRITE_ONLY = ("OPTIONS", "PUT")

Stream = tuple[int, Headers, Iterator[bytes]]
"""A streaming response. Each piece of the body is sent as soon as the iterator returns it. If the
first piece is empty, only the headers are sent at first.
"""


class Route(NamedTuple):
    """A route.

    :ivar methods: the allowed methods, in the order of the ``Allow`` header; None if all methods
        are allowed.
    """

    path: str
    methods: tuple[str, ...] | None
    view: Callable[[Mapping[str, Any]], LongAnswer | Stream]

    def answer(self, environ: Mapping[str, Any]) -> LongAnswer | Stream:
        """Check the method of a request, and call the view. As in Consul, the syntax of the query
        is checked first, then the method, and then everything else.
        """
        method = environ["REQUEST_METHOD"]
        try:
            if self.methods is not None:
                check_query(environ["QUERY_STRING"])
                if method == "OPTIONS":
                    return 200, [("Allow", ",".join(self.methods))], b""
                if method not in self.methods:
                    text = b"" if method == "HEAD" else f"method {method} not allowed".encode()
                    return 405, [("Allow", ",".join(self.methods)), TEXT], text
            return self.view(environ)
        except RequestRefused as refused:
            return refused.answer(method)
