"""Tests for the HTTP transport when the network or a peer fails.

The transport must report lost messages, never duplicate a message, and never leak resources.
"""

import asyncio
import gc
import os
import socket
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

import pytest

from raft.core.messages import AppendRequest, Heartbeat, ProposeRequest
from raft.testing.contracts.transport_doubles import (
    append_message,
    bulk_message,
    control_message,
    until,
)
from raft.transport.http_lane import Lane
from raft.transport.limits import HttpLimits, LaneLimits
from tests.support.closed_port import CLOSED_ADDRESS
from tests.support.event_loops import other_tasks

pytestmark = pytest.mark.slow

OpenWorld = Callable[..., AbstractAsyncContextManager[Any]]


def open_files() -> int:
    """Count this process's open file descriptors."""
    return len(list(Path("/proc/self/fd").iterdir()))


def lane(world: Any, kind: str) -> Lane:
    """Return the lane (outgoing queue and connection) from ``a`` to ``b``."""
    return cast("Lane", getattr(world.transports["a"]._peers["b"], kind))


async def test_control_and_bulk_messages_each_reuse_one_connection(
    open_http_world: OpenWorld,
) -> None:
    async with open_http_world() as world:
        for number in range(1, 101):
            world.transport("a").send(
                (control_message("a", "b", number), bulk_message("a", "b", number))
            )
            await asyncio.sleep(0)
        await until(lambda: len(world.recorder("b").messages) == 200, "all arrive")
        assert len(world.servers["b"].connections) == 2
        await world.kill("b")
        await until(
            lambda: not lane(world, "control")._connection and not lane(world, "bulk")._connection,
            "the loss is noticed",
        )
        assert world.recorder("a").lost == [], "nothing was under way"
        await world.restart("b")
        world.transport("a").send((control_message("a", "b", 101), bulk_message("a", "b", 101)))
        await until(lambda: len(world.recorder("b").messages) == 2, "the next ones arrive")
        assert len(world.servers["b"].connections) == 2


async def test_a_frozen_peer_is_reported_and_disconnected(
    open_http_world: OpenWorld, tight_limits: HttpLimits
) -> None:
    async with open_http_world(tight_limits) as world:
        world.transport("a").send((control_message("a", "b", 1), bulk_message("a", "b", 1)))
        await until(lambda: len(world.recorder("b").messages) == 2, "the first arrive")
        world.stall_all("b")
        frozen = set(world.servers["b"].connections)
        started = asyncio.get_running_loop().time()
        world.transport("a").send((control_message("a", "b", 2), bulk_message("a", "b", 2)))
        await until(lambda: world.recorder("a").lost, "the loss is reported")
        assert asyncio.get_running_loop().time() - started >= tight_limits.control.request_seconds
        assert lane(world, "bulk")._connection is None, "its own deadline is 30 s"
        world.transport("a").send((control_message("a", "b", 3), bulk_message("a", "b", 3)))
        await until(
            lambda: len(world.recorder("b").messages) == 4,
            "the next ones arrive on new connections",
        )
        assert world.recorder("b").numbers(Heartbeat) == [1, 3]
        assert world.recorder("b").numbers(ProposeRequest) == [1, 3]
        for connection in frozen:
            connection.abort()


async def test_a_slow_peer_keeps_its_connection(
    raw_peer: Any, single: Any, tight_limits: HttpLimits
) -> None:
    """The timeout applies to the gap between responses, not to a request's total wait."""
    async with raw_peer(None) as peer:
        transport, recorder = await single(peer.address, tight_limits)
        for number in range(8):
            transport.send((control_message("a", "b", number),))
            await until(
                lambda number=number: len(peer.requests) == number + 1, "the request arrives"
            )  # type: ignore[misc]  # mypy can't infer it
        started = asyncio.get_running_loop().time()
        for _ in range(8):
            await asyncio.sleep(tight_limits.control.request_seconds / 3)
            peer._writers[0].write(b"HTTP/1.1 204 No Content\r\n\r\n")
        assert (
            asyncio.get_running_loop().time() - started > 2 * tight_limits.control.request_seconds
        )
        assert recorder.lost == []
        assert peer.connections == 1
        await transport.stop()


@pytest.mark.parametrize(
    "anyio_backend", ["asyncio", ("asyncio", {"use_uvloop": True})], ids=["asyncio", "uvloop"]
)
async def test_thousands_of_failures_leak_nothing(single: Any, tight_limits: HttpLimits) -> None:
    rude = LaneLimits(
        queue_messages_max=8,
        queue_bytes_max=1_000,
        drop_oldest=True,
        request_seconds=1.0,
        redial_seconds_min=0.0,
        redial_seconds_max=0.0,
    )

    async def hang_up(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.transport.abort()

    rude_server = await asyncio.start_server(hang_up, "127.0.0.1", 0)
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        refusing = f"127.0.0.1:{unused.getsockname()[1]}"
        hanging_up = f"127.0.0.1:{rude_server.sockets[0].getsockname()[1]}"
        transport, recorder = await single(refusing, replace(tight_limits, control=rude, bulk=rude))
        transport.connect({"b": refusing, "c": hanging_up})
        files = open_files()
        tasks = len(asyncio.all_tasks())
        while len(recorder.lost) < 2_000:
            transport.send(
                (
                    control_message("a", "b", 1),
                    bulk_message("a", "b", 1),
                    control_message("a", "c", 1),
                    bulk_message("a", "c", 1),
                )
            )
            await asyncio.sleep(0)
        assert set(recorder.lost) == {"b", "c"}
        assert len(transport._tasks) <= 4
        transport.connect({})
        await until(lambda: len(asyncio.all_tasks()) <= tasks, "the tasks end")
        await until(lambda: open_files() <= files, "the sockets are closed")
        await transport.stop()
    rude_server.close()
    await rude_server.wait_closed()
    assert other_tasks() == set()
    gc.collect()


async def test_each_append_has_a_request_of_its_own(raw_peer: Any, single: Any) -> None:
    async with raw_peer(b"HTTP/1.1 204 No Content\r\n\r\n") as peer:
        transport, _ = await single(peer.address)
        transport.send(
            (
                bulk_message("a", "b", 1),
                append_message("a", "b", 1),
                bulk_message("a", "b", 2),
                append_message("a", "b", 2),
                bulk_message("a", "b", 3),
            )
        )
        await until(lambda: len(peer.requests) == 2, "two requests arrive")
        transport.send(tuple(control_message("a", "b", number) for number in range(5)))
        await until(lambda: len(peer.requests) >= 3, "a third arrives")
        assert peer.connections == 2
        assert all(
            request.startswith(b"POST /raft/v1/messages HTTP/1.1\r\nHost: " + peer.address.encode())
            for request in peer.requests
        )
        await transport.stop()


async def test_requests_and_queues_for_an_unresponsive_peer_are_bounded(
    raw_peer: Any, single: Any, tight_limits: HttpLimits
) -> None:
    """Full queues drop the oldest control messages and the newest bulk messages."""
    small = replace(
        tight_limits,
        control=replace(tight_limits.control, window_requests_max=3, request_seconds=30.0),
        bulk=replace(tight_limits.bulk, window_requests_max=3),
    )
    async with raw_peer(None) as peer:
        transport, recorder = await single(peer.address, small)
        transport.send((control_message("a", "b", 0), bulk_message("a", "b", 0)))
        await until(lambda: len(peer.requests) == 2, "both lanes are up")
        for number in range(1, 31):
            transport.send((control_message("a", "b", number), bulk_message("a", "b", number)))
            await asyncio.sleep(0.001)
        await until(lambda: len(peer.requests) == 6, "three requests a lane arrive")
        lanes = transport._peers["b"]
        assert len(lanes.control._queue) == len(lanes.bulk._queue) == 8
        assert lanes.control._queue_bytes == sum(
            len(encoded) for encoded, _ in lanes.control._queue
        )
        assert lanes.control._queue[-1][0][-2] == 30, "the newest heartbeat is kept"
        assert lanes.bulk._queue[0][0][3] == 3, "the bulk messages that came first are kept"
        assert recorder.lost
        await transport.stop()


@pytest.mark.parametrize(
    "answer",
    [
        b"HTTP/1.1 500 Internal Server Error\r\nContent-Length: 0\r\n\r\n",
        b"HTTP/1.1 421 Misdirected Request\r\nContent-Length: 3\r\n\r\nwho",
        b"HTTP/1.1 204 No Content\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n",
        b"SSH-2.0-OpenSSH_9.2\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 99999999\r\n\r\n" + bytes(2_000_000),
    ],
    ids=lambda value: repr(value[:30]),
)
async def test_an_invalid_response_is_reported_as_a_lost_message(
    answer: bytes, raw_peer: Any, single: Any
) -> None:
    async with raw_peer(answer) as peer:
        transport, recorder = await single(peer.address)
        transport.send((control_message("a", "b", 1),))
        if answer.startswith(b"HTTP/1.1 204"):
            await until(
                lambda: transport._peers["b"].control._connection is None and peer.requests,
                "the connection is left",
            )
        else:
            await until(lambda: recorder.lost, "the loss is reported")
        peer.answer = b"HTTP/1.1 204 No Content\r\n\r\n"
        requests = len(peer.requests)
        transport.send((control_message("a", "b", 2),))
        await until(lambda: len(peer.requests) == requests + 1, "the next one is sent")
        await transport.stop()


async def test_changed_address_closes_old_connections(
    open_http_world: OpenWorld, raw_peer: Any
) -> None:
    async with open_http_world() as world, raw_peer(b"HTTP/1.1 204 No Content\r\n\r\n") as peer:
        world.transport("a").send((control_message("a", "b", 1),))
        await until(lambda: world.recorder("b").messages, "the first arrives")
        (kept,) = world.servers["b"].connections
        world.transport("a").connect({**world.addresses, "c": CLOSED_ADDRESS})
        world.transport("a").send((control_message("a", "b", 2),))
        await until(lambda: len(world.recorder("b").messages) == 2, "the second arrives")
        assert world.servers["b"].connections == {kept}
        world.transport("a").connect({"b": peer.address})
        await until(lambda: not world.servers["b"].connections, "the old connection is closed")
        world.transport("a").send((control_message("a", "b", 3),))
        await until(lambda: peer.requests, "the third arrives at the new address")
        assert len(world.recorder("b").messages) == 2
        assert world.recorder("a").lost == []


async def test_idle_connections_are_closed_by_the_sender(
    open_http_world: OpenWorld, tight_limits: HttpLimits
) -> None:
    # A connection isn't idle while the peer holds its response, for a quarter of this timeout.
    bulk = replace(tight_limits.bulk, request_seconds=4.0)
    async with open_http_world(replace(tight_limits, client_idle_seconds=0.1, bulk=bulk)) as world:
        for number in (1, 2):
            world.transport("a").send((bulk_message("a", "b", number),))
            await until(
                lambda number=number: world.recorder("b").numbers(ProposeRequest)[-1:] == [number],
                "the message arrives",
            )  # type: ignore[misc]  # mypy can't infer it
            await until(lambda: not world.servers["b"].connections, "the connection is closed")
        assert world.recorder("a").lost == []


async def test_message_over_the_limit_is_dropped(
    open_http_world: OpenWorld, tight_limits: HttpLimits
) -> None:
    async with open_http_world(replace(tight_limits, body_bytes_max=100_000)) as world:
        world.transport("a").send(
            (
                append_message("a", "b", 1),
                append_message("a", "b", 2, 100_000),
                append_message("a", "b", 3, 90_000),
            )
        )
        await until(
            lambda: world.recorder("b").numbers(AppendRequest) == [1, 3], "the others arrive"
        )


async def test_child_processes_inherit_no_socket(single: Any) -> None:
    transport, _ = await single(CLOSED_ADDRESS)
    server = transport._server._server
    assert server is not None
    assert not any(os.get_inheritable(listener.fileno()) for listener in server.sockets)
    await transport.stop()
