"""Helpers for sending raw bytes to a Raft HTTP server."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from raft.core.messages import Heartbeat
from raft.testing.contracts.transport_doubles import CLUSTER, Recorder
from raft.transport.codec import encode
from raft.transport.http import HttpTransport
from raft.transport.http_response import Origin
from raft.transport.http_server import MESSAGES_PATH, HttpServer
from raft.transport.limits import HttpLimits

LIMITS = HttpLimits(body_bytes_max=10_000, head_bytes_max=2_000)
HEARTBEAT = Heartbeat("a", "b", 1, 2, 3, 0)
BODY = encode(CLUSTER, [HEARTBEAT])


def request(body: bytes, path: str = MESSAGES_PATH, headers: str = "") -> bytes:
    """Encode an HTTP POST request."""
    return (
        f"POST {path} HTTP/1.1\r\nHost: b\r\n{headers}Content-Length: {len(body)}\r\n\r\n".encode()
        + body
    )


async def echo(body: bytes, _origin: Origin) -> tuple[int, bytes]:
    """Echo the request body after a short delay."""
    await asyncio.sleep(0.01)
    return 200, body


class ListeningNode:
    """A running server and the recorder that collects its messages."""

    def __init__(self, server: HttpServer, recorder: Recorder) -> None:
        self.server = server
        self.recorder = recorder
        self.writers: list[asyncio.StreamWriter] = []

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a raw TCP connection to the server."""
        host, _, port = self.server.address.rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        self.writers.append(writer)
        return reader, writer

    async def close(self) -> None:
        """Close all connections opened by :meth:`connect`."""
        for writer in self.writers:
            writer.transport.abort()
            with suppress(OSError):
                await writer.wait_closed()

    async def exchange(self, data: bytes) -> bytes:
        """Send bytes on a new connection and read until the server closes it."""
        reader, writer = await self.connect()
        writer.write(data)
        received = b""
        with suppress(ConnectionResetError):
            async with asyncio.timeout(30):
                while piece := await reader.read(65_536):
                    received += piece
        writer.close()
        return received


@asynccontextmanager
async def serving(limits: HttpLimits = LIMITS) -> AsyncIterator[ListeningNode]:
    """Run node ``b`` during the block."""
    server = HttpServer("127.0.0.1:0", {"/echo": echo}, limits)
    transport = HttpTransport(server, "b", CLUSTER)
    recorder = Recorder()
    await transport.start(recorder)
    served = ListeningNode(server, recorder)
    try:
        yield served
    finally:
        await served.close()
        await transport.stop()
