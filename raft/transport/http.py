"""Sends messages between nodes over HTTP/1.1.

A node has two connections to each peer (:mod:`raft.transport.http_lane`), so a heartbeat never
waits behind an append or a snapshot. A request carries a batch of messages, and the HTTP response
confirms that they have arrived. The peer can delay this response for a moment, and then include its
replies to the messages in the response (:mod:`raft.transport.http_replies`).
"""

import asyncio
import logging
import time
from collections.abc import Coroutine, Mapping
from http import HTTPStatus
from typing import Any

from raft.core.messages import InstallSnapshot, Message
from raft.core.model import NodeId
from raft.errors import (
    MalformedMessage,
    MessageRefused,
    UnsupportedVersion,
    WrongCluster,
    WrongRecipient,
    WrongSender,
)
from raft.ports.storage import SnapshotSource
from raft.ports.transport import TransportHandler
from raft.transport.codec import decode_batch, encode_message
from raft.transport.dialer import Dialer
from raft.transport.http_lane import Peer, Route
from raft.transport.http_response import NO_CONTENT, Origin, Pending, ResponseTuple
from raft.transport.http_server import MESSAGES_PATH, SNAPSHOT_PATH, HttpServer, not_attached
from raft.transport.http_snapshot import SnapshotReceiver, SnapshotSender

logger = logging.getLogger(__name__)

_ENVELOPE_BYTES = 1_024  # enough for the version, the cluster, the node ids and the lengths

_WARNING_INTERVAL_SECONDS = 60.0
"""The shortest time between two warnings, so that malformed messages can't fill the disk."""

REFUSALS: dict[type[MessageRefused], HTTPStatus] = {
    MalformedMessage: HTTPStatus.BAD_REQUEST,
    UnsupportedVersion: HTTPStatus.UNSUPPORTED_MEDIA_TYPE,
    WrongCluster: HTTPStatus.FORBIDDEN,
    WrongRecipient: HTTPStatus.MISDIRECTED_REQUEST,
    WrongSender: HTTPStatus.FORBIDDEN,
}
"""The HTTP status for each reason to refuse messages. The body of the response describes the
problem.
"""


def refusal(error: MessageRefused) -> ResponseTuple:
    """The HTTP status and body that tell a peer why its Raft message was refused."""
    return REFUSALS[type(error)], str(error).encode()


class HttpTransport:
    """The :class:`~raft.ports.transport.Transport` of a node.

    :param server: the HTTP server of this node. It may be listening already.
    :param node_id: the id of this node.
    :param cluster_id: the id of this node's cluster. Messages from other clusters are refused.

    The transport uses the limits of ``server``.
    """

    def __init__(self, server: HttpServer, node_id: NodeId, cluster_id: str) -> None:
        self._server = server
        self._limits = server.limits
        self._node_id = node_id
        self._cluster_id = cluster_id
        self._handler: TransportHandler | None = None
        self._receiver: SnapshotReceiver | None = None
        self._dialer = Dialer(server.security)
        self._sender = SnapshotSender(cluster_id, self._limits, self._dialer)
        self._peers: dict[NodeId, Peer] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._sweeper: asyncio.TimerHandle | None = None
        self._next_warning_at = 0.0

    @property
    def address(self) -> str:
        """The address at which this node listens, ``host:port``."""
        return self._server.address

    @property
    def message_bytes_max(self) -> int:
        """The size of the longest Raft message that fits into one HTTP request, in bytes."""
        return self._limits.body_bytes_max - _ENVELOPE_BYTES

    async def start(self, handler: TransportHandler) -> None:
        """Begin to receive messages. Start the server if it is not listening yet.

        :raises OSError: when the address can't be bound.
        """
        await self._server.start()
        self._handler = handler
        self._receiver = SnapshotReceiver(handler, self._cluster_id, self._node_id, self._limits)
        self._server.add_sync_route(MESSAGES_PATH, self._receive)
        self._server.add_route(SNAPSHOT_PATH, self._receive_piece)
        loop = asyncio.get_running_loop()
        self._sweeper = loop.call_later(self._limits.sweep_seconds, self._sweep, loop)

    def connect(self, addresses: Mapping[NodeId, str]) -> None:
        """Replace the address book. Close the connections to peers that were removed or have a new
        address. The transport must have been started.
        """
        for peer_id, peer in tuple(self._peers.items()):
            if addresses.get(peer_id) != peer.address:
                del self._peers[peer_id]
                peer.close()
        for peer_id, address in addresses.items():
            if peer_id not in self._peers and peer_id != self._node_id:
                route = Route(self._cluster_id, self._node_id, peer_id, address, self._dialer)
                self._peers[peer_id] = Peer(
                    route,
                    self._limits,
                    dropped=self._unreachable,
                    received=self._receive_answer,
                    spawn=self._spawn,
                )

    def ensure_connection(self, peer: NodeId) -> bool:
        """Whether the connection for entries and proposals to ``peer`` is open. If it is not, begin
        to open it, without blocking.
        """
        known = self._peers.get(peer)
        return known is not None and known.bulk.ensure_connection() is not None

    def send(self, messages: tuple[Message, ...]) -> None:
        """Queue messages for their recipients. The messages are sent at the end of this turn of the
        event loop.
        """
        for message in messages:
            peer = self._peers.get(message.to)
            if peer is None or message.sender != self._node_id:
                logger.debug(
                    "could not send a message (%s) from %s to %s, because the address is unknown",
                    type(message).__name__,
                    message.sender,
                    message.to,
                )
                continue
            encoded = encode_message(message)
            if len(encoded) > self.message_bytes_max:
                logger.error(
                    "could not send a message (%s) to %s, because it has %d bytes, and the limit is"
                    " %d bytes (body_bytes_max)",
                    type(message).__name__,
                    message.to,
                    len(encoded),
                    self._limits.body_bytes_max,
                )
                continue
            peer.put(encoded, type(message))

    async def send_snapshot(self, message: InstallSnapshot, source: SnapshotSource) -> None:
        """Stream a snapshot to ``message.to``. If an earlier attempt has delivered a part of the
        snapshot, only the rest is sent.

        :raises OSError: when the snapshot can't be sent.
        """
        peer = self._peers.get(message.to)
        if peer is None:
            raise ConnectionError(f"no address is known for {message.to}")
        await self._sender.send(peer.address, message, source)

    async def stop(self) -> None:
        """Stop listening, close all connections and end all tasks. Idempotent."""
        if self._sweeper is not None:
            self._sweeper.cancel()
        for peer in self._peers.values():
            peer.close()
        self._peers.clear()
        await self._sender.stop()
        await self._dialer.stop()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._server.stop()
        self._server.add_sync_route(MESSAGES_PATH, not_attached)
        self._server.add_sync_route(SNAPSHOT_PATH, not_attached)
        if self._receiver is not None:
            await self._receiver.stop()
        self._handler = None

    def _receive(self, body: bytes, origin: Origin) -> ResponseTuple | Pending:
        handler = self._handler
        if handler is None:
            return not_attached(body)
        try:
            version, messages = self._decode(body)
            self._check_sender(messages[0].sender, origin)
        except MessageRefused as error:
            return self._refuse(error)
        peer = self._peers.get(messages[0].sender) if origin.takes_messages else None
        response = NO_CONTENT if peer is None else peer.hold(version, messages)
        handler.receive(messages)
        return response

    def _refuse(self, error: MessageRefused) -> ResponseTuple:
        """Create the HTTP response to a refused message, and log a warning if it was malformed.

        Other refusals are not logged, because they are normal during membership changes.
        """
        now = time.monotonic()
        if isinstance(error, MalformedMessage) and now >= self._next_warning_at:
            self._next_warning_at = now + _WARNING_INTERVAL_SECONDS
            logger.warning("refused a malformed message from another node: %.300r", str(error))
        return refusal(error)

    def _check_sender(self, sender: NodeId, origin: Origin) -> None:
        """Raise WrongSender unless the TLS client is the member with the id ``sender``."""
        security = self._server.security
        peer = origin.credential
        if security is not None and peer is not None and (why := security.objection(peer, sender)):
            raise WrongSender(why)

    def _receive_answer(self, peer: NodeId, body: bytes) -> None:
        _, messages = self._decode(body)
        if messages[0].sender != peer:
            raise MalformedMessage(
                f"the response of {peer!r} names the wrong sender {messages[0].sender!r}"
            )
        if self._handler is not None:
            self._handler.receive(messages)

    def _decode(self, body: bytes) -> tuple[int, tuple[Message, ...]]:
        return decode_batch(body, self._cluster_id, self._node_id, self._limits.body_bytes_max)

    async def _receive_piece(self, body: bytes, origin: Origin) -> ResponseTuple:
        if self._receiver is None:
            return not_attached(body)
        try:
            return await self._receiver.receive(
                body, lambda sender: self._check_sender(sender, origin)
            )
        except MessageRefused as error:
            return self._refuse(error)

    def _unreachable(self, peer: NodeId) -> None:
        if self._handler is not None:
            self._handler.unreachable(peer)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> "asyncio.Task[None]":
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def _sweep(self, loop: asyncio.AbstractEventLoop) -> None:
        now = loop.time()
        for peer in self._peers.values():
            peer.sweep(now)
        if self._receiver is not None:
            self._receiver.sweep(now)
        self._sweeper = loop.call_later(self._limits.sweep_seconds, self._sweep, loop)
