"""Nodes of different versions over HTTP: each pair speaks the highest version that both know."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from http import HTTPStatus
from typing import Any

import pytest

from raft.core.messages import (
    AppendAccepted,
    AppendRequest,
    Heartbeat,
    HeartbeatResponse,
    Message,
    PositionNotice,
    PositionRequest,
    PositionResponse,
    ProposeRequest,
    TimeoutNow,
)
from raft.core.model import NodeId, Position
from raft.testing.contracts.transport_doubles import (
    CLUSTER,
    MemorySource,
    append,
    bulk,
    control,
    snapshot_message,
    until,
)
from raft.transport.codec import decode_batch, encode_batch, encode_message, in_version
from raft.transport.http_response import Origin, Pending, ResponseTuple
from raft.transport.http_server import MESSAGES_PATH, SNAPSHOT_PATH
from raft.transport.versions import VERSIONS, VERSIONS_PATH

OpenWorld = Callable[..., AbstractAsyncContextManager[Any]]


def make_old(world: Any, node: NodeId) -> None:
    """Let a node receive as one that knows version 1 only: it tells none, and refuses others."""
    server = world.servers[node]
    del server.sync_routes[VERSIONS_PATH]
    receive = server.sync_routes[MESSAGES_PATH]

    def receive_version_one(body: bytes, origin: Origin) -> ResponseTuple | Pending:
        if body[1] != 1:
            return HTTPStatus.UNSUPPORTED_MEDIA_TYPE, b"protocol version 2"
        answer: ResponseTuple | Pending = receive(body, origin)
        return answer

    server.add_sync_route(MESSAGES_PATH, receive_version_one)


@pytest.fixture
def open_mixed_world(open_http_world: OpenWorld) -> OpenWorld:
    """Opens a world in which ``b`` is old."""

    @asynccontextmanager
    async def opened() -> AsyncIterator[Any]:
        async with open_http_world() as world:
            make_old(world, "b")
            yield world

    return opened


def test_an_old_node_gets_only_the_messages_and_fields_of_its_version(
    open_mixed_world: OpenWorld,
) -> None:
    """Each message that an old node knows arrives once, and replies come back.

    New fields are left out, and so are new messages. Nothing is refused, and so nothing is lost.
    """

    async def scenario() -> None:
        async with open_mixed_world() as world:
            a, b = world.recorder("a"), world.recorder("b")
            notice = PositionNotice("a", "b", 3, (Position("b", 3, 4),))
            known = (control("a", "b", 1), bulk("a", "b", 1), append("a", "b", 2))
            world.transport("a").send((notice, TimeoutNow("a", "b", 3, 7), *known))
            await until(lambda: len(b.messages) == 4, "they arrive")
            found = {type(message) for message in b.messages}
            assert found == {Heartbeat, TimeoutNow, ProposeRequest, AppendRequest}
            assert TimeoutNow("a", "b", 3, 0) in b.messages
            replies = (HeartbeatResponse("b", "a", 1, 1), AppendAccepted("b", "a", 1, 2))
            world.transport("b").send(replies)
            await until(lambda: len(a.messages) == 2, "the replies arrive")
            assert a.lost == b.lost == []

    asyncio.run(scenario(), debug=True)


def test_the_transport_answers_log_position_requests_for_peers_too_old_to_do_so(
    open_mixed_world: OpenWorld,
) -> None:
    """The transport answers a question for a position in the name of a peer that can't know it.

    The peer gets no body without messages either: it would refuse that.
    """

    async def scenario() -> None:
        async with open_mixed_world() as world:
            answers = world.recorder("a").messages
            for _ in range(3):
                answers.clear()
                world.transport("a").send((PositionRequest("a", "b", 3, 2**61),))
                await until(lambda: answers, "it is answered")
                assert answers == [PositionResponse("b", "a", 0, 2**61, 0, 0)]
            world.transport("a").send((control("a", "b", 1),))
            await until(lambda: world.recorder("b").messages, "the heartbeat arrives")
            assert world.recorder("b").messages == [control("a", "b", 1)]
            assert world.recorder("a").lost == []

    asyncio.run(scenario(), debug=True)


def test_old_node_gets_snapshots(open_mixed_world: OpenWorld) -> None:
    """The pieces of a snapshot are in the version of the peer, too."""

    async def scenario() -> None:
        async with open_mixed_world() as world:
            server = world.servers["b"]
            receive = server.routes[SNAPSHOT_PATH]
            versions = []

            async def note_version(body: bytes, origin: Origin) -> ResponseTuple:
                versions.append(body[1])
                answer: ResponseTuple = await receive(body, origin)
                return answer

            server.add_route(SNAPSHOT_PATH, note_version)
            message = snapshot_message("a", "b")
            source = MemorySource(message.boundary, bytes(120_000))
            await world.transport("a").send_snapshot(message, source)
            assert world.recorder("b").messages == [message]
            assert set(versions) == {1}

    asyncio.run(scenario(), debug=True)


async def exchange(world: Any, version: int, reply: Message) -> tuple[bytes, bytes]:
    """Ask ``b`` by hand, as a node that reads messages in answers; ``b`` replies.

    :param version: of the request.
    :returns: head and body of the answer.
    """
    host, _, port = world.addresses["b"].rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    heartbeat = in_version(version, encode_message(control("a", "b", 1)))
    body = encode_batch(CLUSTER, "a", "b", [heartbeat], version)
    head = f"POST {MESSAGES_PATH} HTTP/1.1\r\nAccept: application/msgpack\r\n"
    writer.write(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)
    received = world.recorder("b").messages
    await until(lambda: received, "the request arrives")
    received.clear()
    world.transport("b").send((reply,))
    answer = await reader.readuntil(b"\r\n\r\n")
    length = int(answer.lower().partition(b"content-length:")[2] or 0)
    content = await reader.readexactly(length)
    writer.transport.abort()
    return answer, content


@pytest.mark.parametrize("version", VERSIONS)
def test_answers_have_the_version_of_the_request(open_http_world: OpenWorld, version: int) -> None:
    """A node that asks in a version reads the messages in the answer in the same."""

    async def scenario() -> None:
        async with open_http_world() as world:
            reply = HeartbeatResponse("b", "a", 1, 1)
            _, body = await exchange(world, version, reply)
            assert decode_batch(body, CLUSTER, "a", 1_000) == (version, (reply,))

    asyncio.run(scenario(), debug=True)


def test_a_reply_type_that_an_old_node_does_not_know_is_left_out_of_the_response(
    open_http_world: OpenWorld,
) -> None:
    """A reply that the version of the request does not know is dropped: its sender is answered."""

    async def scenario() -> None:
        async with open_http_world() as world:
            head, _ = await exchange(world, 1, PositionResponse("b", "a", 1, 1, 0, 0))
            assert head.startswith(b"HTTP/1.1 204 ")

    asyncio.run(scenario(), debug=True)


def test_the_protocol_version_follows_upgrades_and_downgrades_of_a_peer(
    open_http_world: OpenWorld,
) -> None:
    """A peer that comes back in another version gets messages in that one."""

    async def scenario() -> None:
        async with open_http_world() as world:
            for old in (True, False, True):
                if old:
                    make_old(world, "b")
                asked = world.recorder("b").messages
                answered = world.recorder("a").messages
                answered.clear()
                while not asked and not answered:  # the first may be lost with an old connection
                    world.transport("a").send((PositionRequest("a", "b", 1, 1),))
                    await asyncio.sleep(0.01)
                assert (bool(answered), bool(asked)) == (old, not old)
                await world.take_away("b")
                await world.bring_back("b")

    asyncio.run(scenario(), debug=True)


def test_peer_without_a_common_version_is_unreachable(
    open_http_world: OpenWorld, caplog: pytest.LogCaptureFixture
) -> None:
    """Messages to it are dropped and reported, and the log names the versions of both."""

    async def scenario() -> None:
        async with open_http_world() as world:
            later = (HTTPStatus.OK, b"7 8")
            world.servers["b"].add_sync_route(VERSIONS_PATH, lambda _body, _origin: later)
            world.transport("a").send((control("a", "b", 1),))
            await until(lambda: world.recorder("a").lost == ["b"], "the loss is reported")
            assert "the peer knows protocol versions '7 8'; this node has '1 2 3'" in caplog.text
            assert world.recorder("b").messages == []

    asyncio.run(scenario(), debug=True)


def test_messages_are_dropped_if_a_peer_never_states_its_version(
    open_http_world: OpenWorld, impatient: Any, caplog: pytest.LogCaptureFixture
) -> None:
    """What waits for a node that takes connections and tells no version is dropped and reported."""

    async def scenario() -> None:
        async with open_http_world(impatient) as world:
            silence = Pending()
            world.servers["b"].add_sync_route(VERSIONS_PATH, lambda _body, _origin: silence)
            world.transport("a").send((bulk("a", "b", 1),))
            await until(lambda: world.recorder("a").lost, "the loss is reported")
            assert "did not report its protocol versions within 0.3 s" in caplog.text

    asyncio.run(scenario(), debug=True)
