"""The types of the HTTP server's routes and of their responses."""

from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import NamedTuple

from raft.transport.security import Credential

ResponseTuple = tuple[int, bytes]
"""A response: status and body."""

OK = HTTPStatus.OK
"""For code that runs for each message: Python 3.11 needs a call to look up a member of an enum."""
NO_CONTENT: ResponseTuple = (HTTPStatus.NO_CONTENT, b"")


class Pending:
    """An HTTP response that a request handler provides after it has returned, by calling
    :meth:`settle`. If the connection has ended by then, the response is discarded.
    """

    __slots__ = ("_settled", "response")

    def __init__(self) -> None:
        self.response: ResponseTuple | None = None
        self._settled: Callable[[], None] | None = None

    @property
    def is_open(self) -> bool:
        """Whether the connection still waits for the response."""
        return self.response is None

    def attach(self, settled: Callable[[], None]) -> None:
        """Set the function to call when the response is available."""
        self._settled = settled

    def settle(self, status: int, body: bytes) -> None:
        """Set the status and body of this delayed HTTP response. Only the first call counts."""
        if self.response is None:
            self.response = (status, body)
            if self._settled is not None:
                self._settled()


class Origin(NamedTuple):
    """What the server knows about the sender of a request.

    :ivar takes_messages: whether the client accepts Raft messages in the response.
    :ivar names: the node names in the client's certificate that are accepted as cluster members.
        Empty for a non-member, and None for a connection without TLS.
    :ivar credential: the client's verified identity; None for a connection without TLS.
    """

    takes_messages: bool = False
    names: tuple[str, ...] | None = None
    credential: Credential | None = None

    @property
    def is_non_member(self) -> bool:
        """Whether the client has a valid certificate, but is not a member."""
        return self.names == ()


PLAIN = Origin()
"""The origin of a request without TLS, from a client that accepts no messages."""


Route = Callable[[bytes, Origin], Awaitable[ResponseTuple]]
"""An asynchronous route: takes the body and the origin of a request, and returns the response.
Later requests on the same connection wait until the response is there.
"""
SyncRoute = Callable[[bytes, Origin], ResponseTuple | Pending]
"""A synchronous route: takes the body and the origin of a request, and returns the response, or a
:class:`Pending` if the response comes later.
"""
