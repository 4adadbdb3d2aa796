"""Converts errors to HTTP responses: refused requests, and requests that the agent did not carry
out.
"""

from http import HTTPStatus

from kvorum.errors import REJECTED, UNKNOWN
from kvorum.text import escaped
from service.api.http.types import ResponseTuple
from service.errors import BackendError, LevelTooLow, NoLeader
from service.worker.body import NO_ROOM

TEXT = ("Content-Type", "text/plain; charset=utf-8")
OUTCOME = "X-Kvorum-Outcome"
REASON = "X-Kvorum-Reason"
SKIPPED = "X-Kvorum-Skipped"
READ_METHODS = ("GET", "HEAD", "OPTIONS")
_HEADER_CHARACTERS_MAX = 1_000


class RequestRefused(Exception):
    """The request is refused, and has changed nothing.

    :param status: the HTTP status.
    :param text: the body of the response. If the body is empty, no Content-Type is sent, as in
        Consul.
    :param headers: additional headers.
    """

    def __init__(self, status: int, text: str, headers: tuple[tuple[str, str], ...] = ()) -> None:
        super().__init__(text)
        self.status = status
        self.text = text
        self.headers = headers

    def response(self, method: str) -> ResponseTuple:
        """Create the response. The response to a write has a header with the outcome "rejected",
        which means that nothing has changed.
        """
        headers = [TEXT, *self.headers] if self.text else list(self.headers)
        if method not in READ_METHODS:
            headers.append((OUTCOME, REJECTED))
        return self.text.encode("utf-8", "surrogateescape"), self.status, headers


def header_text(text: str) -> str:
    """Escape and shorten a sentence that contains a client's input, so that it fits a header."""
    fitting = text[:_HEADER_CHARACTERS_MAX].encode("ascii", "backslashreplace").decode()
    return escaped(fitting)[:_HEADER_CHARACTERS_MAX]


def no_room() -> RequestRefused:
    """Create the refusal of a request for which the worker has no memory at the moment."""
    return RequestRefused(HTTPStatus.TOO_MANY_REQUESTS.value, NO_ROOM, (("Retry-After", "1"),))


def backend_failure(error: BackendError, method: str) -> ResponseTuple:
    """Create the response to a request that the agent did not carry out. The response to a write
    has a header with the outcome. "rejected" means that the write has no effect, now or later.
    "unknown" means that the write may have been applied, or may still be applied.
    """
    headers = [TEXT]
    if method not in READ_METHODS:
        headers.append((OUTCOME, error.outcome))
    if isinstance(error, NoLeader) and error.reason:
        headers.append((REASON, error.reason.encode("unicode_escape").decode()))
    status = (
        HTTPStatus.NOT_IMPLEMENTED
        if isinstance(error, LevelTooLow)
        else HTTPStatus.INTERNAL_SERVER_ERROR
    )
    text = str(error)
    if error.outcome == UNKNOWN and method not in READ_METHODS:
        text = f"the outcome of this write is unknown: {text}"
    return text.encode(), status, headers


def reason_phrase(status: int) -> str:
    """Return the status with its standard text, such as ``404 Not Found``."""
    return _LINES.get(status) or f"{status} Unknown"


_LINES = {status.value: f"{status.value} {status.phrase}" for status in HTTPStatus}
_LINES[413] = "413 Request Entity Too Large"
