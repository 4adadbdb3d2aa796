"""API errors and their conversion to HTTP responses."""

from enum import Enum
from http import HTTPStatus

from kvorum.errors import REJECTED, UNKNOWN
from kvorum.serving.targets import READ_METHODS
from kvorum.text import escaped
from service.api.http.types import ResponseTuple
from service.errors import BackendError, LevelTooLow, NoLeader
from service.worker.body import BUFFERS_FULL_MESSAGE

TEXT = ("Content-Type", "text/plain; charset=utf-8")
OUTCOME = "X-Kvorum-Outcome"
REASON = "X-Kvorum-Reason"
SKIPPED = "X-Kvorum-Skipped"
DENIAL_HEADER = "X-Kvorum-Denied"
_HEADER_CHARACTERS_MAX = 1_000


class Denial(Enum):
    """Why access control denied a request, as reported in the ``X-Kvorum-Denied`` header.

    Permission checks treat the anonymous token like any other. It's the security log that changes
    ``INSUFFICIENT_PERMISSION`` to ``MISSING_TOKEN`` if the request had no token.
    """

    MISSING_TOKEN = "missing-token"  # noqa: S105 - not a secret
    UNKNOWN_TOKEN = "unknown-token"  # noqa: S105 - not a secret
    INSUFFICIENT_PERMISSION = "insufficient-permission"

    @property
    def header(self) -> tuple[str, str]:
        """The response header's name and value."""
        return DENIAL_HEADER, self.value


class ApiError(Exception):
    """An error that rejects a request without changing anything.

    :param status: the HTTP status code.
    :param text: the response body. As in Consul, an empty body has no Content-Type.
    :param headers: additional response headers.
    :param denial: set for ACL denials, so that the security log records them.
    """

    def __init__(
        self,
        status: int,
        text: str,
        headers: tuple[tuple[str, str], ...] = (),
        *,
        denial: Denial | None = None,
    ) -> None:
        super().__init__(text)
        self.status = status
        self.text = text
        self.headers = headers
        self.denial = denial

    def with_headers(self, headers: tuple[tuple[str, str], ...]) -> "ApiError":
        """Return a plain-text copy of this error that has ``headers`` instead of its own."""
        return ApiError(self.status, self.text, headers, denial=self.denial)

    def response(self, method: str) -> ResponseTuple:
        """Build the response, adding ``X-Kvorum-Outcome: rejected`` for a write."""
        headers = [TEXT, *self.headers] if self.text else list(self.headers)
        if method not in READ_METHODS:
            headers.append((OUTCOME, REJECTED))
        if self.denial is not None:
            headers.append(self.denial.header)
        return self.text.encode("utf-8", "surrogateescape"), self.status, headers


def header_text(text: str) -> str:
    """Escape and truncate untrusted text for use as a header value."""
    ascii_text = text[:_HEADER_CHARACTERS_MAX].encode("ascii", "backslashreplace").decode()
    return escaped(ascii_text)[:_HEADER_CHARACTERS_MAX]


def overloaded_error() -> ApiError:
    """Build the 429 error for a worker that's temporarily out of capacity."""
    return ApiError(
        HTTPStatus.TOO_MANY_REQUESTS.value, BUFFERS_FULL_MESSAGE, (("Retry-After", "1"),)
    )


def backend_failure(error: BackendError, method: str) -> ResponseTuple:
    """Convert an agent error to a response.

    For a write, ``X-Kvorum-Outcome`` is ``rejected`` if it will never take effect, or ``unknown``
    if it may have been applied or still could be.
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


def status_line(status: int) -> str:
    """Return the status with its standard text, such as ``404 Not Found``."""
    return _STATUS_LINES.get(status) or f"{status} Unknown"


_STATUS_LINES = {status.value: f"{status.value} {status.phrase}" for status in HTTPStatus}
# Python 3.13 renamed this status, but Go still uses the old phrase.
_STATUS_LINES[413] = "413 Request Entity Too Large"
