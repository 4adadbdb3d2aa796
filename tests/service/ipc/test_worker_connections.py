"""The agent's side of worker connections, over a real Unix socket."""

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from raft.testing.servers import until
from service.ipc import protocol, worker_connections
from service.ipc.worker_connections import WorkerConnection, listen

HELLO = protocol.frame(protocol.Hello(protocol.VERSION, 77))


class Handler:
    """A handler that records events and completes barriers immediately."""

    def __init__(self) -> None:
        self.greeted: list[WorkerConnection] = []
        self.left: list[WorkerConnection] = []
        self.messages: list[protocol.FromWorker] = []

    def on_connect(self, worker: WorkerConnection) -> None:
        self.greeted.append(worker)

    def on_disconnect(self, worker: WorkerConnection) -> None:
        self.left.append(worker)

    def handle(self, worker: WorkerConnection, message: protocol.FromWorker) -> None:
        self.messages.append(message)
        if isinstance(message, protocol.Barrier):
            worker.send(protocol.BarrierPassed(message.id, 5, 1))


class Client:
    """A fake worker that sends raw bytes and decodes frames."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    async def receive(self) -> Any:
        """Return the next frame, or None if the connection is closed."""
        try:
            header = await self.reader.readexactly(protocol.HEADER_BYTES)
            return protocol.from_agent.decode(
                await self.reader.readexactly(int.from_bytes(header, "big"))
            )
        except (asyncio.IncompleteReadError, ConnectionResetError):
            return None

    async def send(self, data: bytes) -> None:
        self.writer.write(data)
        await self.writer.drain()


Connect = Callable[[], Awaitable[Client]]


@asynccontextmanager
async def listening(directory: Path) -> AsyncIterator[tuple[Handler, Connect]]:
    """Accept workers during the block. New clients have already read the agent's greeting."""
    handler = Handler()
    path = directory / "agent.sock"
    clients = []
    listener = await listen(path, handler)

    async def connect() -> Client:
        client = Client(*await asyncio.open_unix_connection(str(path)))
        clients.append(client)
        assert await client.receive() == protocol.Hello(protocol.VERSION, os.getpid())
        return client

    try:
        yield handler, connect
    finally:
        listener.close()
        for client in clients:
            client.writer.transport.abort()
        await until(lambda: len(handler.left) >= len(clients), "the workers disconnect")


async def test_frames_are_exchanged_after_the_handshake(tmp_path: Path) -> None:
    async with listening(tmp_path) as (handler, connect):
        client = await connect()
        await client.send(
            HELLO
            + protocol.frame(protocol.Barrier(1))
            + protocol.frame(protocol.Propose([2], [b"x"]))
        )
        assert await client.receive() == protocol.BarrierPassed(1, 5, 1)
        await until(lambda: len(handler.messages) == 2, "the messages arrive")
        assert handler.messages == [protocol.Barrier(1), protocol.Propose([2], [b"x"])]
        assert [worker.pid for worker in handler.greeted] == [77]
        client.writer.close()
        await until(lambda: handler.left == handler.greeted, "the worker disconnects")
        handler.greeted[0].send(protocol.BarrierPassed(9, 9, 9))


async def test_split_and_joined_frames_are_decoded(tmp_path: Path) -> None:
    async with listening(tmp_path) as (handler, connect):
        client = await connect()
        proposals = [protocol.Propose([number], [b"%d" % number * number]) for number in range(30)]
        data = HELLO + b"".join(map(protocol.frame, proposals))
        for position in range(200):
            await client.send(data[position : position + 1])
            await asyncio.sleep(0)
        await client.send(data[200:])
        await until(lambda: len(handler.messages) == len(proposals), "the messages arrive")
        assert handler.messages == proposals


async def test_responses_of_one_loop_turn_share_one_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Counting:
        def __init__(self, transport: Any, writes: list[bytes]) -> None:
            self._transport = transport
            self._writes = writes

        def write(self, data: bytes) -> None:
            self._writes.append(data)
            self._transport.write(data)

        def get_write_buffer_size(self) -> int:
            size: int = self._transport.get_write_buffer_size()
            return size

    async with listening(tmp_path) as (handler, connect):
        client = await connect()
        await client.send(HELLO)
        await until(lambda: handler.greeted, "the worker connects")
        transport = handler.greeted[0]._transport
        writes: list[bytes] = []
        monkeypatch.setattr(handler.greeted[0], "_transport", Counting(transport, writes))
        for number in range(50):
            handler.greeted[0].send(protocol.Results([number], [b""]))
        assert [(await client.receive()).ids for _ in range(50)] == [
            [number] for number in range(50)
        ]
        assert len(writes) == 1


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (
            protocol.frame(protocol.Hello(protocol.VERSION + 1, 77)),
            f"expected a Hello of version {protocol.VERSION}",
        ),
        (protocol.frame(protocol.Barrier(1)), f"expected a Hello of version {protocol.VERSION}"),
        (b"\x00\x00\x00\x03abc", "malformed frame"),
        (b"\x00\x00\x00\x00", "malformed frame"),
        (HELLO + protocol.frame(protocol.Results([1], [b""])), "malformed frame"),
        (HELLO + b"\x00\x00\x00\x01\xc1", "malformed frame"),
        (
            HELLO + (protocol.FRAME_BYTES_MAX + 1).to_bytes(4, "big"),
            f"frame too large: {protocol.FRAME_BYTES_MAX + 1} bytes; the limit is",
        ),
        (b"GET / HTTP/1.1\r\n\r\n", f"bytes; the limit is {protocol.FRAME_BYTES_MAX}"),
    ],
)
async def test_bad_frames_end_the_connection(
    tmp_path: Path, data: bytes, text: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with listening(tmp_path) as (handler, connect):
        good = await connect()
        bad = await connect()
        await good.send(HELLO)
        await bad.send(data)
        assert await bad.receive() is None
        await until(lambda: handler.left, "the worker disconnects")
        assert not handler.messages
        await good.send(protocol.frame(protocol.Barrier(3)))
        assert await good.receive() == protocol.BarrierPassed(3, 5, 1)
    assert text in caplog.text


async def test_frames_after_a_bad_frame_are_ignored(tmp_path: Path) -> None:
    async with listening(tmp_path) as (handler, connect):
        client = await connect()
        await client.send(
            HELLO + b"\x00\x00\x00\x01\xc1" + protocol.frame(protocol.Propose([1], [b"x"]))
        )
        assert await client.receive() is None
        await until(lambda: handler.left, "the worker disconnects")
        assert handler.messages == []


async def test_a_worker_that_does_not_read_is_cut_off(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Otherwise, unread responses would accumulate without limit."""
    monkeypatch.setattr(worker_connections, "WRITE_BUFFER_BYTES_MAX", 1_000_000)
    async with listening(tmp_path) as (handler, connect):
        client = await connect()
        client.writer.transport.pause_reading()
        await client.send(HELLO)
        await until(lambda: handler.greeted, "the worker connects")
        for _ in range(200):
            handler.greeted[0].send(protocol.Results([1], [bytes(100_000)]))
            await asyncio.sleep(0)
            if handler.left:
                break
        assert handler.left == handler.greeted
    assert "isn't reading its responses" in caplog.text


async def test_stale_socket_file_is_replaced_by_a_private_one(tmp_path: Path) -> None:
    path = tmp_path / "agent.sock"
    dead = socket.socket(socket.AF_UNIX)
    dead.bind(str(path))
    dead.close()
    async with listening(tmp_path) as (_, connect):
        await (await connect()).send(HELLO)
        assert path.stat().st_mode & 0o777 == 0o600
    with pytest.raises(OSError, match="No such file or directory"):
        await listen(tmp_path / "missing" / "agent.sock", Handler())
