"""How the HTTP server writes an application's response to the socket."""

import socket
import sys
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

import gevent
import gevent.socket
import pytest

from service.worker.application import WorkerApplication
from service.worker.connection import Connection
from service.worker.response import Date, EncodedResponse
from tests.support.worker.serving import (
    GET,
    LAST,
    WAIT_TIMEOUT_SECONDS,
    Application,
    CachingApplication,
    KvorumServer,
    connected,
    exchange,
    receive_all,
    wsgi,
)

OLD = b"GET / HTTP/1.0\r\n\r\n"


def answer(application: Any, sent: bytes = GET) -> bytes:
    """Return the response to a request, without the standard headers."""
    return exchange(KvorumServer(application), [sent]).replace(b"\r\nServer: gunicorn", b"")


KEPT = b"HTTP/1.1 200 OK\r\nConnection: keep-alive\r\n"


def test_head_and_body_are_sent_in_one_call(monkeypatch: pytest.MonkeyPatch) -> None:
    sends: list[int] = []
    plain = Connection._send
    monkeypatch.setattr(
        Connection, "_send", lambda self, data: sends.append(len(data)) or plain(self, data)
    )
    assert answer(Application()).startswith(KEPT)
    assert (
        answer(wsgi("200 OK", [], [b"a", b"b"]))
        == KEPT + b"Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n\r\n"
    )
    assert (
        answer(wsgi("200 OK", [("Content-Length", "2")], lambda: iter([b"ab"])))
        == KEPT + b"Content-Length: 2\r\n\r\nab"
    )
    assert len(sends) == 3


def test_streamed_response_is_sent_in_chunks() -> None:
    """HTTP/1.0 gets an unchunked body instead. An empty first chunk flushes the headers."""
    gate = gevent.event.Event()

    def pieces() -> Iterator[bytes]:
        yield b""
        gate.wait(WAIT_TIMEOUT_SECONDS)
        yield b"a" * 10
        yield b""
        yield b"b"

    application = wsgi("200 OK", [], pieces)
    with connected(KvorumServer(application).serve) as client:
        client.sendall(GET)
        assert client.recv(1000).endswith(b"Transfer-Encoding: chunked\r\n\r\n")
        gate.set()
        client.shutdown(socket.SHUT_WR)
        assert receive_all(client) == b"A\r\naaaaaaaaaa\r\n1\r\nb\r\n0\r\n\r\n"
    assert answer(application, OLD) == b"HTTP/1.0 200 OK\r\nConnection: close\r\n\r\naaaaaaaaaab"


@pytest.mark.parametrize("status", ["204 No Content", "304 Not Modified", "200 OK"])
def test_head_204_and_304_responses_have_no_body(status: str) -> None:
    sent = GET.replace(b"GET", b"HEAD") if status == "200 OK" else GET
    length = b"" if status.startswith("204") else b"Content-Length: 3\r\n"
    answered = answer(wsgi(status, [("Content-Length", "3")], [b"abc"]), sent + LAST)
    assert answered.startswith(
        b"HTTP/1.1 %b\r\nConnection: keep-alive\r\n%b\r\nHTTP/1.1" % (status.encode(), length)
    )


def test_body_never_exceeds_its_content_length() -> None:
    """A short body closes the connection, or the client would read the next response as its
    rest.
    """
    assert answer(
        wsgi("200 OK", [("Content-Length", "2")], lambda: iter([b"a", b"bc"])), GET
    ).endswith(b"\r\n\r\nab")
    assert (
        answer(wsgi("200 OK", [("Content-Length", "3")], [b"a"]), GET + GET).count(b"HTTP/1.1") == 1
    )


def test_application_cannot_set_connection_headers() -> None:
    headers = [
        ("Connection", "x"),
        ("Date", "x"),
        ("Server", "x"),
        ("Transfer-Encoding", "x"),
        ("X-A", " b "),
        ("Content-Length", "0"),
    ]
    assert answer(wsgi("200 OK", headers, [])) == KEPT + b"X-A: b\r\nContent-Length: 0\r\n\r\n"


@pytest.mark.parametrize(
    "header",
    [
        ("X", "a\r\nY: b"),
        ("X", "a\nY: b"),
        ("X", "a\rb"),
        ("X\r\nY", "a"),
        ("X", 1),
        ("X", "\u20ac"),
        ("Content-Length", "x"),
    ],
)
def test_line_break_in_a_header_is_refused(header: Any) -> None:
    """This prevents header injection."""
    assert answer(wsgi("200 OK", [header], [b""])).startswith(
        b"HTTP/1.1 500 Internal Server Error\r\n"
    )
    if "\r" in repr(header[1]) + repr(header[0]):
        application = SimpleNamespace(fast=lambda *_: ("200 OK", [header], b""))
        assert answer(application).startswith(b"HTTP/1.1 500 ")


@pytest.mark.parametrize("status", ["200\r\nX: y", "OK", "", None])
def test_invalid_status_is_an_application_error(status: Any) -> None:
    assert answer(wsgi(status, [], [b""])).startswith(b"HTTP/1.1 500 ")


def test_application_error_gives_500_or_closes_the_connection(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """If part of the response was already sent, the server can only close the connection."""

    def late() -> Iterator[bytes]:
        yield b"half"
        raise ZeroDivisionError

    def early(*_: Any) -> Any:
        raise ZeroDivisionError

    text = b"500 Internal Server Error: see the node's log for details"
    assert answer(early, GET + GET).endswith(
        b"\r\nConnection: close\r\nContent-Length: 57\r\n\r\n" + text
    )
    broken_fast_path = WorkerApplication(wsgi("200 OK", [], []))
    broken_fast_path.fast = early
    assert answer(broken_fast_path, GET + GET).endswith(b"\r\n\r\n" + text)
    assert answer(lambda *_: [b""]).startswith(b"HTTP/1.1 500 ")
    assert answer(wsgi("200 OK", [], ["text"])).startswith(b"HTTP/1.1 500 ")
    assert answer(wsgi("200 OK", [("Content-Length", "9")], late), GET + GET).endswith(
        b"\r\n\r\nhalf"
    )
    assert caplog.text.count("\nZeroDivisionError\n") == 3


def test_start_response_may_be_called_again_only_with_exc_info_and_before_any_output() -> None:

    def application(_environ: Any, start_response: Any) -> list[bytes]:
        start_response("200 OK", [("X", "y")])
        with pytest.raises(ValueError, match="twice"):
            start_response("200 OK", [])
        try:
            int("no number")
        except ValueError:
            write = start_response("500 Sorry", [("Content-Length", "4")], sys.exc_info())
            write(b"so")
            with pytest.raises(ValueError, match="no number"):
                start_response("200 OK", [], sys.exc_info())
        return [b"rr"]

    assert (
        answer(application)
        == b"HTTP/1.1 500 Sorry\r\nConnection: keep-alive\r\nContent-Length: 4\r\n\r\nsorr"
    )


def test_response_iterable_is_always_closed() -> None:
    """This holds even if the client disconnects mid-response."""
    closed = gevent.event.Event()

    def pieces() -> Iterator[bytes]:
        try:
            while True:
                yield b"x" * 100_000
        finally:
            closed.set()

    with connected(KvorumServer(wsgi("200 OK", [], pieces)).serve) as client:
        client.sendall(GET)
        client.recv(10)
    assert closed.wait(WAIT_TIMEOUT_SECONDS)


def test_date_header_is_computed_once_a_second(monkeypatch: pytest.MonkeyPatch) -> None:
    now = [1_000_000_000.9]
    monkeypatch.setattr("service.worker.response.time.time", lambda: now[0])
    date = Date()
    first = date.lines()
    assert first == b"Server: gunicorn\r\nDate: Sun, 09 Sep 2001 01:46:40 GMT\r\n"
    assert date.lines() is first
    now[0] += 0.2
    assert b"01:46:41" in date.lines()
    assert (
        EncodedResponse("200 OK", [], b"")
        .to_bytes(date, 0, keep_alive=False)
        .startswith(b"HTTP/1.0 200 OK\r\nServer: gunicorn\r\nDate: Sun, ")
    )


@pytest.mark.parametrize("make", [Application, CachingApplication])
def test_debug_log_has_one_line_per_request_without_tokens(
    caplog: pytest.LogCaptureFixture, make: Callable[[], Application]
) -> None:
    application = make()
    asked = b"GET /v1/acl/token/secret?token=secret HTTP/1.1\r\nHost: x\r\n\r\n"
    answer(application, asked)
    assert caplog.text == ""
    caplog.set_level("DEBUG", "service.worker.connection")
    answer(application, asked)
    assert [record.getMessage() for record in caplog.records] == ["request: GET /v1/acl/token"]
