"""Background traffic for measuring what a configuration change costs an application's clients.

This module only uses the standard library, so that it can also run inside a container.
"""

import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException, HTTPResponse
from urllib.parse import urlsplit

TIMEOUT_SECONDS = 60
"""Long enough that a slow response on a busy machine doesn't count as a failure."""
_CHUNK_BYTES = 64 * 1024
_BUFFERED_BYTES_MAX = 32 * 1024 * 1024
"""More than the socket buffers between a server and its client can hold."""


@dataclass
class Traffic:
    """The outcome of a series of requests.

    :ivar failures: the error message of each failed request.
    """

    sent: int = 0
    failures: list[str] = field(default_factory=list)

    def send(self, request: Callable[[], object]) -> None:
        """Call ``request``, and record a failure if it raises an exception."""
        try:
            request()
        except Exception as error:  # noqa: BLE001 - the test evaluates the failures
            self.failures.append(f"{type(error).__name__}: {error}")
        self.sent += 1

    def __str__(self) -> str:
        causes = "".join(f"; {count} x {cause}" for cause, count in Counter(self.failures).items())
        return f"{len(self.failures)} of {self.sent} failed{causes}"


@contextmanager
def sending(request: Callable[[], object], pause_seconds: float = 0.1) -> Iterator[Traffic]:
    """Call ``request`` repeatedly in a background thread for the duration of the block.

    One request is sent before the block and must succeed, and a final one is sent after it.
    """
    request()
    traffic = Traffic(sent=1)
    stopped = threading.Event()

    def keep_sending() -> None:
        while not stopped.wait(pause_seconds):
            traffic.send(request)
        traffic.send(request)

    thread = threading.Thread(target=keep_sending, name="traffic")
    thread.start()
    try:
        yield traffic
    finally:
        stopped.set()
        thread.join()


def get(url: str) -> bytes:
    """Fetch a URL on a new connection, without retries. Any status but 2xx raises an exception."""
    with _connect(url) as connection:
        return _request(connection, url).read()


@contextmanager
def keeping_alive(url: str) -> Iterator[Traffic]:
    """Request a URL repeatedly on one connection. There are failures if the server closes it."""
    with _connect(url) as connection:
        connection.connect()
        connection.auto_open = False
        with sending(lambda: _request(connection, url).read()) as traffic:
            yield traffic


@contextmanager
def downloading(url: str) -> Iterator[Traffic]:
    """Keep a slow download open during the block. There are failures if it's interrupted.

    :param url: a response that's too large to finish, such as a file from ``truncate -s 10G``.
    """
    with _connect(url) as connection, _request(connection, url) as response:

        def read(size: int) -> None:
            if len(response.read(size)) < size:
                raise ConnectionError("the download was interrupted")

        with sending(lambda: read(_CHUNK_BYTES)) as traffic:
            yield traffic
        # Buffered data could hide that the server has closed the connection.
        traffic.send(lambda: read(_BUFFERED_BYTES_MAX))


def _connect(url: str) -> closing[HTTPConnection]:
    return closing(HTTPConnection(urlsplit(url).netloc, timeout=TIMEOUT_SECONDS))


def _request(connection: HTTPConnection, url: str) -> HTTPResponse:
    connection.request("GET", urlsplit(url)._replace(scheme="", netloc="").geturl())
    response = connection.getresponse()
    if not 200 <= response.status < 300:
        response.close()
        raise HTTPException(f"status {response.status}")
    return response
