"""HTTPS connections in the web worker."""

import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import gevent.socket
import gevent.ssl
import pytest

from service.certificates.authority import Authority
from service.certificates.files import TlsFiles
from service.certificates.node_dir import ensure_certificate
from service.worker.certificate import Certificate
from service.worker.https import TlsSocket
from service.worker.response import EncodedResponse
from tests.support.worker.serving import (
    GET,
    LAST,
    Application,
    GunicornServer,
    KvorumServer,
    connected,
    receive_all,
)


@pytest.fixture
def files(tmp_path: Path) -> TlsFiles:
    """Create the server's certificate files."""
    ensure_certificate(Authority.create(tmp_path), "n1", tmp_path / "n1")
    return TlsFiles(tmp_path / "n1/node.pem", tmp_path / "n1/node.key", None)


@pytest.fixture(params=[KvorumServer, GunicornServer])
def server(request: pytest.FixtureRequest) -> Any:
    """Each of the two web servers."""
    return request.param(Application())


def trusting(authority: Path) -> ssl.SSLContext:
    """Create a client TLS context that trusts the server."""
    context = gevent.ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(authority)
    return context


@contextmanager
def secured(server: Any, certificate: Certificate, context: ssl.SSLContext) -> Iterator[Any]:
    """The client's end of a TLS connection."""

    def serve(sock: Any) -> None:
        wrap_if_https = certificate.wrap_socket(sock)
        server.serve(
            TlsSocket(wrap_if_https) if isinstance(server, KvorumServer) else wrap_if_https
        )

    with connected(serve) as plain, context.wrap_socket(plain, server_hostname="n1") as client:
        yield client


def test_long_requests_and_responses_work_over_tls(
    server: Any, files: TlsFiles, tmp_path: Path
) -> None:
    certificate = Certificate(files, gevent.ssl.SSLContext)
    body = bytes(range(256)) * 4000
    with secured(server, certificate, trusting(tmp_path / "authority.pem")) as client:
        client.sendall(GET + GET)
        client.sendall(b"PUT /a HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % len(body))
        client.sendall(body)
        client.sendall(LAST)
        received = receive_all(client)
    assert received.count(b"HTTP/1.1 200 OK") == 4
    assert b"1024000, " in received


@pytest.mark.parametrize("size", [4, 100_000])
def test_fast_path_works_over_tls(
    files: TlsFiles, tmp_path: Path, size: int, caplog: pytest.LogCaptureFixture
) -> None:
    """A response can span several TLS records."""
    caplog.set_level("INFO", "service.worker")
    response = EncodedResponse("200 OK", [("Content-Length", str(size))], b"v" * size)
    own = KvorumServer(Application())
    own.service.application.handle_raw = lambda data, _: response if data == GET else None
    length = len(response.to_bytes(own.service.date, 1, keep_alive=True))
    certificate = Certificate(files, gevent.ssl.SSLContext)
    with (
        secured(own, certificate, trusting(tmp_path / "authority.pem")) as client,
        client.makefile("rb") as stream,
    ):
        for _ in range(3):
            client.sendall(GET)
            assert stream.read(length).endswith(response.body)
        client.sendall(LAST)
        assert b"Connection: close" in receive_all(client)


@pytest.mark.parametrize("take", [None, lambda *_: None])
def test_a_request_without_tls_gets_a_response(files: TlsFiles, take: Any) -> None:
    """The client gets an HTTP error instead of a dropped connection."""
    certificate = Certificate(files, gevent.ssl.SSLContext)
    own = KvorumServer(Application())
    own.service.application.handle_raw = take
    with connected(lambda sock: own.serve(TlsSocket(certificate.wrap_socket(sock)))) as client:
        client.sendall(GET)
        assert receive_all(client).startswith(b"HTTP/1.1 400 Bad Request")


@pytest.mark.parametrize(("is_local", "status"), [(True, b"200"), (False, b"403")])
def test_node_certificate_is_accepted_as_a_client_certificate_only_from_the_same_host(
    server: Any, files: TlsFiles, monkeypatch: pytest.MonkeyPatch, is_local: bool, status: bytes
) -> None:
    """Otherwise a removed node, or the holder of an invitation, could use the whole API."""
    monkeypatch.setattr("service.worker.https._is_local", lambda _sock: is_local)
    authority = files.certificate.with_name("authority.pem")
    certificate = Certificate(files._replace(client_ca=authority), gevent.ssl.SSLContext)
    context = trusting(authority)
    context.load_cert_chain(files.certificate, files.key)
    with secured(server, certificate, context) as client:
        client.sendall(LAST)
        assert receive_all(client).split()[1] == status


def test_peeking_does_not_consume_tls_data(files: TlsFiles, tmp_path: Path) -> None:
    """Log streaming peeks at the socket to detect a disconnect."""
    certificate = Certificate(files, gevent.ssl.SSLContext)
    seen: list[bytes] = []

    def serve(sock: Any) -> None:
        tls = TlsSocket(certificate.wrap_socket(sock))
        tls.setblocking(False)
        while len(seen) < 3:
            try:
                seen.append(tls.recv(1, socket.MSG_PEEK if len(seen) < 2 else 0))
            except BlockingIOError:
                gevent.socket.wait_read(tls.fileno())
        tls.close()

    with (
        connected(serve) as plain,
        trusting(tmp_path / "authority.pem").wrap_socket(plain, server_hostname="n1") as client,
    ):
        client.sendall(b"abc")
        receive_all(client)
    assert seen == [b"abc"] * 3


def test_tls_socket_reports_partial_sends_to_a_slow_client(files: TlsFiles, tmp_path: Path) -> None:
    certificate = Certificate(files, gevent.ssl.SSLContext)
    sent: list[int] = []

    def serve(sock: Any) -> None:
        tls = TlsSocket(certificate.wrap_socket(sock))
        tls.setblocking(False)
        rest = memoryview(bytes(1_000_000))
        while rest:
            try:
                sent.append(tls.send(rest))
            except BlockingIOError:
                gevent.sleep(0.001)
            else:
                rest = rest[sent[-1] :]
        tls.shutdown(socket.SHUT_WR)
        tls.close()

    with (
        connected(serve) as plain,
        trusting(tmp_path / "authority.pem").wrap_socket(plain, server_hostname="n1") as client,
    ):
        assert len(receive_all(client)) == 1_000_000
    assert max(sent) <= 16 * 1024


def test_response_arrives_while_the_client_still_uploads(files: TlsFiles, tmp_path: Path) -> None:

    def refuse(_environ: Any, start_response: Any) -> list[bytes]:
        start_response("413 Request Entity Too Large", [("Content-Length", "3")])
        return [b"no\n"]

    certificate = Certificate(files, gevent.ssl.SSLContext)
    with secured(KvorumServer(refuse), certificate, trusting(tmp_path / "authority.pem")) as client:
        client.sendall(
            b"PUT / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 9000000\r\n\r\n"
        )
        for _ in range(50):
            client.sendall(bytes(100_000))
        assert receive_all(client).endswith(b"no\n")
