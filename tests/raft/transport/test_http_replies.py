"""Tests for piggybacking Raft replies on HTTP responses.

The server briefly holds a response so that it can carry the Raft reply. A reply that can't be
piggybacked is sent in a separate request.
"""

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, aclosing
from typing import Any

import pytest

from raft.core.messages import (
    AppendAccepted,
    AppendRejected,
    HeartbeatResponse,
    Message,
    PreVoteResponse,
    ProposeResponse,
    ReadIndexResponse,
    VoteResponse,
)
from raft.core.model import NodeId
from raft.testing.contracts.transport_doubles import (
    CLUSTER,
    append_message,
    bulk_message,
    control_message,
    until,
)
from raft.transport.codec import KINDS, decode, encode
from raft.transport.http_replies import BYTES_MAX, EXPECTS_REPLY, HELD_MAX, REPLIES
from raft.transport.http_server import MESSAGES_PATH
from raft.transport.limits import HttpLimits
from raft.transport.versions import PROTOCOL_VERSION
from tests.support.closed_port import CLOSED_ADDRESS
from tests.support.event_loops import on_both_loops

OpenWorld = Callable[..., AbstractAsyncContextManager[Any]]

EMPTY = b"HTTP/1.1 204 No Content\r\n\r\n"
ACCEPTS = b"Accept: application/msgpack\r\n"


def accepted(index: int) -> AppendAccepted:
    """Build the reply from ``b`` to an append from ``a``."""
    return AppendAccepted("b", "a", 1, index)


def proposed(number: int, size: int = 0) -> ProposeResponse:
    """Build the reply from ``b`` to a batch forwarded by ``a``."""
    return ProposeResponse("b", "a", 1, number, (bytes(size),), "", False, False)


def request(*messages: Message, headers: bytes = ACCEPTS) -> bytes:
    """Build an HTTP request from a peer that accepts piggybacked replies."""
    body = encode(CLUSTER, messages)
    return b"POST %b HTTP/1.1\r\nHost: b\r\n%bContent-Length: %d\r\n\r\n%b" % (
        MESSAGES_PATH.encode(),
        headers,
        len(body),
        body,
    )


async def read_answer(reader: asyncio.StreamReader) -> tuple[bytes, tuple[Message, ...]]:
    """Read the next response and return its status and messages."""
    head = await reader.readuntil(b"\r\n\r\n")
    status = head.split()[1]
    if status != b"200":
        return status, ()
    length = int(head.lower().partition(b"content-length:")[2].split()[0])
    return status, decode(await reader.readexactly(length), CLUSTER, "a", 1_000_000)


async def quiet(reader: asyncio.StreamReader) -> bool:
    """Return whether no data arrives within a short timeout."""
    try:
        async with asyncio.timeout(0.05):
            await reader.read(1)
    except TimeoutError:
        return True
    return False


async def connect(world: Any, node: NodeId) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open a raw connection on which the test acts as the peer."""
    host, _, port = world.addresses[node].rpartition(":")
    return await asyncio.open_connection(host, int(port))


def test_every_message_is_classified_as_request_reply_or_neither() -> None:
    """Classify each new message type: requests can delay a response, and replies can piggyback."""
    neither = {
        message.__name__ for message in KINDS.values() if message not in EXPECTS_REPLY | REPLIES
    }
    assert neither == {"InstallSnapshot", "TimeoutNow", "PositionNotice", "CancelRequest"}
    assert not EXPECTS_REPLY & REPLIES
    assert {
        VoteResponse,
        PreVoteResponse,
        AppendRejected,
        HeartbeatResponse,
        ReadIndexResponse,
    } <= REPLIES


@pytest.mark.gate
async def test_replies_need_no_connection_of_their_own(open_http_world: OpenWorld) -> None:
    async with open_http_world() as world:
        for number in range(1, 51):
            world.transport("a").send(
                (control_message("a", "b", number), append_message("a", "b", number))
            )
            await until(
                lambda number=number: len(world.recorder("b").messages) == 2 * number,
                "both arrive",
            )  # type: ignore[misc]  # mypy can't infer it
            replies = (HeartbeatResponse("b", "a", 1, number), accepted(number))
            world.transport("b").send(replies)
            await until(
                lambda number=number: len(world.recorder("a").messages) == 2 * number,
                "both replies arrive",
            )  # type: ignore[misc]  # mypy can't infer it
            assert set(world.recorder("a").messages[-2:]) == set(replies)
        assert len(world.servers["b"].connections) == 2
        assert not world.servers["a"].connections
        assert world.recorder("a").lost == world.recorder("b").lost == []


async def test_only_raft_replies_are_piggybacked_on_http_responses(
    open_http_world: OpenWorld,
) -> None:
    """Other messages must stay on their own connections to preserve ordering."""
    async with open_http_world() as world:
        reader, writer = await connect(world, "b")
        writer.write(request(append_message("a", "b", 1)))
        await until(lambda: world.recorder("b").messages, "the request arrives")
        world.transport("b").send((append_message("b", "a", 1), bulk_message("b", "a", 2)))
        await until(lambda: len(world.recorder("a").messages) == 2, "they arrive")
        assert await quiet(reader)
        world.transport("b").send((accepted(1),))
        assert await read_answer(reader) == (b"200", (accepted(1),))
        writer.transport.abort()


@on_both_loops
async def test_several_replies_share_one_response_and_keep_their_order(
    open_http_world: OpenWorld,
) -> None:
    async with open_http_world() as world:
        reader, writer = await connect(world, "b")
        writer.write(b"".join(request(append_message("a", "b", index)) for index in (1, 2, 3)))
        await until(lambda: len(world.recorder("b").messages) == 3, "the requests arrive")
        world.transport("b").send((accepted(1),))
        world.transport("b").send((accepted(2),))
        assert await read_answer(reader) == (b"200", (accepted(1), accepted(2)))
        assert await read_answer(reader) == (b"204", ())
        assert await quiet(reader)
        world.transport("b").send((accepted(3), accepted(4)))
        assert await read_answer(reader) == (b"200", (accepted(3), accepted(4)))
        writer.transport.abort()


@pytest.mark.parametrize(
    ("messages", "headers"),
    [
        ((append_message("a", "b", 1),), b""),
        ((append_message("a", "b", 1),), b"Accept: text/plain\r\n"),
        ((AppendAccepted("a", "b", 1, 1),), ACCEPTS),
    ],
    ids=["who reads no messages", "who reads something else", "nothing to reply to"],
)
async def test_a_request_that_expects_no_reply_is_answered_at_once(
    open_http_world: OpenWorld, messages: tuple[Message, ...], headers: bytes
) -> None:
    async with open_http_world() as world:
        reader, writer = await connect(world, "b")
        writer.write(request(*messages, headers=headers))
        assert await reader.readuntil(b"\r\n\r\n") == EMPTY
        world.transport("b").send((accepted(1),))
        await until(lambda: world.recorder("a").messages == [accepted(1)], "the reply arrives")
        assert await quiet(reader)
        writer.transport.abort()


@pytest.mark.parametrize(
    ("message", "reply"),
    [
        (append_message("c", "b", 1), AppendAccepted("b", "c", 1, 1)),
        (control_message("c", "b", 1), HeartbeatResponse("b", "c", 1, 1)),
    ],
)
async def test_a_peer_with_no_known_address_gets_its_reply(
    open_http_world: OpenWorld, message: Message, reply: Message
) -> None:
    """The sender may have joined while this node was down."""
    async with open_http_world() as world, asyncio.timeout(30):
        reader, writer = await connect(world, "b")
        writer.write(request(message))
        await until(lambda: world.recorder("b").messages, "the request arrives")
        world.transport("b").send((reply,))
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 200")
        body = encode(CLUSTER, (reply,))
        assert await reader.readexactly(len(body)) == body
        writer.transport.abort()


async def test_an_unknown_peer_is_forgotten_if_there_is_no_reply(
    open_http_world: OpenWorld, tight_limits: HttpLimits
) -> None:
    """The sender may be a candidate that has been removed from the cluster."""
    async with open_http_world(tight_limits) as world, asyncio.timeout(30):
        reader, writer = await connect(world, "b")
        writer.write(request(control_message("c", "b", 1)))
        assert await reader.readuntil(b"\r\n\r\n") == EMPTY
        assert not world.transports["b"]._unknown_peers._queues
        writer.transport.abort()


async def test_a_held_response_is_released_once_the_peers_address_is_known(
    open_http_world: OpenWorld,
) -> None:
    async with open_http_world() as world, asyncio.timeout(30):
        reader, writer = await connect(world, "b")
        writer.write(request(append_message("c", "b", 1)))
        await until(lambda: world.recorder("b").messages, "the request arrives")
        world.transport("b").connect({"c": CLOSED_ADDRESS})
        assert await reader.readuntil(b"\r\n\r\n") == EMPTY
        writer.transport.abort()


@on_both_loops
async def test_an_http_response_waits_only_briefly_for_a_raft_reply_to_carry(
    open_http_world: OpenWorld,
) -> None:
    async with open_http_world() as world:
        reader, writer = await connect(world, "b")
        writer.write(request(control_message("a", "b", 1)))
        await until(lambda: world.recorder("b").messages, "the request arrives")
        halfway = asyncio.get_running_loop().time() + world.limits.control.request_seconds / 2
        world.transports["b"]._peers["a"].sweep(halfway)
        assert await read_answer(reader) == (b"204", ())
        world.transport("b").send((HeartbeatResponse("b", "a", 1, 1),))
        await until(lambda: world.recorder("a").messages, "the reply arrives")
        writer.transport.abort()


async def test_only_a_limited_number_of_http_responses_wait_for_raft_replies(
    open_http_world: OpenWorld,
) -> None:
    """Otherwise, held responses could fill a busy peer's in-flight window."""
    async with open_http_world() as world:
        reader, writer = await connect(world, "b")
        writer.write(
            b"".join(request(bulk_message("a", "b", number)) for number in range(HELD_MAX + 3))
        )
        assert [await read_answer(reader) for _ in range(3)] == [(b"204", ())] * 3
        assert await quiet(reader)
        world.transport("b").send((proposed(0),))
        assert await read_answer(reader) == (b"200", (proposed(0),))
        writer.transport.abort()


async def test_a_reply_too_large_for_the_http_response_is_sent_in_its_own_request(
    open_http_world: OpenWorld,
) -> None:
    async with open_http_world() as world:
        reader, writer = await connect(world, "b")
        writer.write(request(bulk_message("a", "b", 1)))
        await until(lambda: world.recorder("b").messages, "the request arrives")
        replies = (proposed(1, BYTES_MAX - 100), proposed(2, 200), proposed(3, BYTES_MAX + 1))
        world.transport("b").send(replies)
        assert await read_answer(reader) == (b"200", replies[:1])
        await until(lambda: world.recorder("a").messages == list(replies[1:]), "the others arrive")
        writer.transport.abort()


@pytest.mark.parametrize(
    ("behind", "status"),
    [
        (b"POST /nowhere HTTP/1.1\r\nHost: b\r\nContent-Length: 0\r\n\r\n", b"404"),
        (b"nonsense\r\n\r\n", b"400"),
    ],
    ids=["another route", "not HTTP"],
)
@on_both_loops
async def test_held_http_responses_are_sent_as_soon_as_an_unrelated_request_arrives(
    open_http_world: OpenWorld, behind: bytes, status: bytes
) -> None:
    async with open_http_world() as world:
        reader, writer = await connect(world, "b")
        writer.write(
            request(append_message("a", "b", 1)) + request(append_message("a", "b", 2)) + behind
        )
        assert [(await read_answer(reader))[0] for _ in range(3)] == [b"204", b"204", status]
        world.transport("b").send((accepted(2),))
        await until(
            lambda: world.recorder("a").messages == [accepted(2)], "the reply takes the lane"
        )
        writer.transport.abort()


@on_both_loops
async def test_a_request_with_connection_close_is_answered_at_once(
    open_http_world: OpenWorld,
) -> None:
    async with open_http_world() as world:
        reader, writer = await connect(world, "b")
        writer.write(
            request(append_message("a", "b", 1), headers=ACCEPTS + b"Connection: close\r\n")
        )
        assert (await reader.read()).startswith(b"HTTP/1.1 204 ")
        writer.transport.abort()


async def test_a_reply_is_sent_separately_if_the_connection_has_closed(
    open_http_world: OpenWorld,
) -> None:
    async with open_http_world() as world:
        _, writer = await connect(world, "b")
        writer.write(request(append_message("a", "b", 1)))
        await until(lambda: world.recorder("b").messages, "the request arrives")
        writer.transport.abort()
        await until(lambda: not world.servers["b"].connections, "the end is noticed")
        world.transport("b").send((accepted(1),))
        await until(lambda: world.recorder("a").messages == [accepted(1)], "the reply arrives")


@pytest.mark.parametrize("how", ["the connection ends", "others ask", "the time is up"])
async def test_a_raft_reply_is_not_lost_if_its_http_response_is_flushed_concurrently(
    open_http_world: OpenWorld, how: str
) -> None:
    async with open_http_world() as world:
        reader, writer = await connect(world, "b")
        writer.write(request(bulk_message("a", "b", 1)))
        await until(lambda: world.recorder("b").messages, "the request arrives")
        replies = world.transports["b"]._peers["a"]._bulk_replies
        world.transport("b").send((proposed(1), proposed(2)))
        if how == "the connection ends":
            for connection in tuple(world.servers["b"].connections):
                connection._release_pending()
        elif how == "others ask":
            for number in range(HELD_MAX):
                replies.hold(PROTOCOL_VERSION, (bulk_message("a", "b", number),))
            replies.close()
        else:
            replies.sweep(asyncio.get_running_loop().time() + 3600)
        await until(
            lambda: world.recorder("a").messages == [proposed(1), proposed(2)],
            "the replies arrive over the lane",
        )
        del reader
        writer.transport.abort()


async def test_waiting_http_responses_are_sent_empty_when_their_peer_is_removed(
    open_http_world: OpenWorld,
) -> None:
    async with open_http_world() as world:
        reader, writer = await connect(world, "b")
        writer.write(request(append_message("a", "b", 1)))
        await until(lambda: world.recorder("b").messages, "the request arrives")
        world.transport("b").connect({"b": world.addresses["b"]})
        assert await read_answer(reader) == (b"204", ())
        writer.transport.abort()


@pytest.mark.parametrize(
    "body",
    [
        b"nonsense",
        b"",
        encode(CLUSTER, [AppendAccepted("c", "a", 1, 1)]),
        encode("other", [accepted(1)]),
        encode(CLUSTER, [append_message("b", "c", 1)]),
    ],
    ids=["not a body", "nothing", "of another node", "of another cluster", "for another node"],
)
async def test_a_malformed_response_is_logged_and_dropped(
    raw_peer: Any, single: Any, caplog: pytest.LogCaptureFixture, body: bytes
) -> None:
    answer = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)
    async with raw_peer(answer) as peer:
        transport, recorder = await single(peer.address)
        async with aclosing(_Stopped(transport)):
            transport.send((append_message("a", "b", 1),))
            await until(
                lambda: "rejected the messages in the response" in caplog.text, "it is told"
            )
            assert recorder.messages == []
            good = encode(CLUSTER, [accepted(1)])
            peer.answer = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(good), good)
            transport.send((append_message("a", "b", 2),))
            await until(lambda: recorder.messages == [accepted(1)], "the next answer is taken")
            assert peer.connections == 1
            assert all(ACCEPTS in request for request in peer.requests)


class _Stopped:
    """A context manager that stops a transport on exit."""

    def __init__(self, transport: Any) -> None:
        self.aclose = transport.stop
