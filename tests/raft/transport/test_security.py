"""Tests for mutual TLS authentication between nodes."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import Self

import pytest

from raft.config import RaftConfig
from raft.core.model import NodeId
from raft.testing.contracts.transport_doubles import (
    CLUSTER,
    MemorySource,
    Recorder,
    control_message,
    snapshot_message,
    until,
)
from raft.transport.http import HttpTransport
from raft.transport.http_client import call
from raft.transport.http_response import Origin
from raft.transport.http_server import MESSAGES_PATH, SNAPSHOT_PATH, HttpServer
from raft.transport.limits import HttpLimits
from raft.transport.security import Contexts, Security
from raft.transport.versions import VERSIONS_PATH
from tests.support.event_loops import on_both_loops
from tests.support.transport.certificates import Authority

BODY = b"x" * 1_000
LIMITS = HttpLimits.for_config(RaftConfig(election_timeout_ms=30_000, proposal_timeout_ms=30_000))
"""Long timeouts, because a connection that timed out would lose its message."""


def same(name: str, node: NodeId) -> bool:
    """Use a node's ID as its certificate name."""
    return name == node


def own(authority: Authority, name: str) -> Security:
    """Return a node's TLS settings."""
    return Security(authority.contexts(name), same)


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    """Create the cluster's CA."""
    return Authority(tmp_path)


@asynccontextmanager
async def served(security: Security) -> AsyncIterator[tuple[HttpServer, list[bytes]]]:
    """Run a server that records the request bodies it reads."""
    read: list[bytes] = []

    async def note(body: bytes, _origin: Origin) -> tuple[int, bytes]:
        read.append(body)
        return 200, b"noted"

    server = HttpServer("127.0.0.1:0", {"/note": note}, security=security)
    await server.start()
    try:
        yield server, read
    finally:
        await server.stop()


def strangers(authority: Authority, folder: Path) -> dict[str, Contexts]:
    """Return clients that must be rejected, keyed by reason."""
    (folder / "other").mkdir()
    other = Authority(folder / "other")
    return {
        "another authority": other.contexts("b", trusted=authority.path),
        "expired": authority.contexts("b", lifetime=timedelta(minutes=-1)),
        "no certificate": _without_certificate(authority),
    }


def _without_certificate(authority: Authority) -> Contexts:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(authority.path)
    return Contexts(context, context)


@pytest.mark.gate
@pytest.mark.parametrize("path", ["/note", VERSIONS_PATH, MESSAGES_PATH, SNAPSHOT_PATH])
@pytest.mark.parametrize("reason", ["another authority", "expired", "no certificate", "no TLS"])
@on_both_loops
async def test_clients_without_a_valid_certificate_are_refused(
    authority: Authority, tmp_path: Path, reason: str, path: str
) -> None:
    async with served(own(authority, "a")) as (server, read):
        security = (
            None if reason == "no TLS" else Security(strangers(authority, tmp_path)[reason], same)
        )
        with pytest.raises(OSError, match=r".+"):
            await call(server.address, path, BODY, 30, security=security)
        assert read == []
        assert server.connections == set()


@on_both_loops
async def test_a_node_can_not_use_the_id_of_another(authority: Authority) -> None:
    """The id in the header is compared with the certificate before the body is read."""
    async with served(own(authority, "a")) as (server, read):
        security = Security(authority.contexts("b"), lambda _name, _node: True)
        status, reason = await call(
            server.address, "/note", BODY, 30, security=security, sender="c"
        )
        assert (status, reason) == (403, b"the certificate is for b, not for c")
        assert read == []
        assert await call(server.address, "/note", BODY, 30, security=security, sender="b") == (
            200,
            b"noted",
        )


class Pair:
    """Two nodes, ``a`` and ``b``, each with its TLS settings."""

    def __init__(self, **security: Security | None) -> None:
        self.recorders = {name: Recorder() for name in security}
        self.transports = {
            name: HttpTransport(
                HttpServer("127.0.0.1:0", limits=LIMITS, security=own_security), name, CLUSTER
            )
            for name, own_security in security.items()
        }

    async def __aenter__(self) -> Self:
        for name, transport in self.transports.items():
            await transport.start(self.recorders[name])
        addresses = {name: transport.address for name, transport in self.transports.items()}
        for transport in self.transports.values():
            transport.connect(addresses)
        return self

    async def __aexit__(self, *_: object) -> None:
        for transport in self.transports.values():
            await transport.stop()

    async def exchange(self) -> None:
        """Deliver one message in each direction."""
        for sender, to in (("a", "b"), ("b", "a")):
            recorder = self.recorders[to]
            recorder.messages.clear()
            self.transports[sender].send((control_message(sender, to, 1),))
            await until(lambda found=recorder: found.messages, f"{to} has a message of {sender}")


@on_both_loops
async def test_a_message_with_a_forged_sender_is_refused(authority: Authority) -> None:
    security = own(authority, "b")
    async with Pair(a=own(authority, "a"), b=security) as pair:
        forged = HttpTransport(HttpServer("127.0.0.1:0", security=security), "c", CLUSTER)
        await forged.start(Recorder())
        forged.connect({"a": pair.transports["a"].address})
        forged.send((control_message("c", "a", 1),))
        await pair.exchange()
        await forged.stop()
        assert {message.sender for message in pair.recorders["a"].messages} == {"b"}


@on_both_loops
async def test_a_peer_with_the_wrong_certificate_gets_no_messages(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    async with Pair(a=own(authority, "a"), b=own(authority, "x")) as pair:
        pair.transports["a"].send((control_message("a", "b", 1),))
        await until(lambda: "is for x, not for b" in caplog.text, "the reason is logged")
        assert pair.recorders["b"].messages == []


@on_both_loops
async def test_certificates_are_replaced_while_nodes_run(
    authority: Authority, tmp_path: Path
) -> None:
    both = {name: Security(authority.contexts(name), same) for name in "ab"}
    async with Pair(**both) as pair:
        await pair.exchange()
        (tmp_path / "next").mkdir()
        successor = Authority(tmp_path / "next")
        for name, security in both.items():
            security.replace(successor.contexts(name))
        for transport in pair.transports.values():
            for connection in tuple(transport._server.connections):
                connection.abort()
        # A message is lost if its sender hasn't noticed yet that the connection is closed.
        peers = [
            peer for transport in pair.transports.values() for peer in transport._peers.values()
        ]
        await until(
            lambda: not any(peer.control._connection for peer in peers),
            "the old connections have ended",
        )
        await pair.exchange()


@pytest.mark.parametrize("old", [None, "optional"])
@on_both_loops
async def test_a_node_with_optional_tls_talks_to_peers_with_and_without_tls(
    authority: Authority, old: str | None
) -> None:
    optional = Security(authority.contexts("a"), same, optional=True)
    other = own(authority, "b") if old else None
    async with Pair(a=optional, b=other) as pair:
        await pair.exchange()


@on_both_loops
async def test_unauthenticated_clients_cannot_use_up_the_sockets(authority: Authority) -> None:
    limits = HttpLimits(connections_max=5)
    server = HttpServer("127.0.0.1:0", limits=limits, security=own(authority, "a"))
    await server.start()
    host, port = server.address.split(":")
    silent = [await asyncio.open_connection(host, int(port)) for _ in range(30)]
    ended = [asyncio.create_task(reader.read()) for reader, _ in silent[:25]]
    async with asyncio.timeout(15):
        await asyncio.gather(*ended, return_exceptions=True)
    security = own(authority, "b")
    status, _ = await call(server.address, VERSIONS_PATH, b"", 30, security=security)
    assert status == 200
    for _, writer in silent:
        writer.transport.abort()
    await server.stop()


def test_tls_sessions_are_never_resumed(authority: Authority) -> None:
    """A resumed connection would not check the certificate again, which may have expired."""
    server = own(authority, "a").listening
    client = own(authority, "b").client
    session = None
    for _ in range(2):
        to_server = ssl.MemoryBIO()
        to_client = ssl.MemoryBIO()
        server_side = server.wrap_bio(to_server, to_client, server_side=True)
        client_side = client.wrap_bio(to_client, to_server, session=session)
        for side in (client_side, server_side, client_side, server_side):
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
        server_side.write(b"x")
        assert client_side.read(1) == b"x"
        assert not client_side.session_reused
        session = client_side.session


@pytest.mark.gate
@on_both_loops
async def test_a_snapshot_goes_only_to_its_recipient(authority: Authority) -> None:
    async with Pair(a=own(authority, "a"), b=own(authority, "x")) as pair:
        message = snapshot_message("a", "b")
        with pytest.raises(OSError, match="is for x, not for b"):
            await pair.transports["a"].send_snapshot(
                message, MemorySource(message.boundary, b"secret")
            )
        assert pair.recorders["b"].messages == []
