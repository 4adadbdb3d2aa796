"""The interface for messages between nodes."""

from collections.abc import Mapping
from typing import Protocol, runtime_checkable

from raft.core.messages import InstallSnapshot, Message
from raft.core.model import NodeId
from raft.ports.storage import SnapshotSink, SnapshotSource


class TransportHandler(Protocol):
    """The receiver of messages. All calls are on the event loop's thread."""

    def receive(self, messages: tuple[Message, ...]) -> None:
        """Handle messages that arrived together, in the order in which they were sent. This method
        must not block.
        """
        ...

    def begin_snapshot(self, message: InstallSnapshot) -> SnapshotSink:
        """Return a sink for a snapshot that another node begins to send. The transport writes the
        bytes of the snapshot to this sink. When the snapshot is complete, the transport commits the
        sink, and passes ``message`` to :meth:`receive`.
        """
        ...

    def unreachable(self, peer: NodeId) -> None:
        """Handle the report that messages to a peer have probably been lost."""
        ...


class Transport(Protocol):
    """Sends messages to the other nodes. Messages may be lost, delayed, duplicated or reordered.
    But a ``ProposeRequest`` must never be duplicated, because the leader would append its commands
    twice.

    Only the event loop's thread uses the transport.
    """

    @property
    def message_bytes_max(self) -> int:
        """The size of the largest message that the transport can send, in bytes. The transport
        drops larger messages, so the library checks the size of proposals and results before it
        sends them.

        The limit must be high enough for the largest append, which contains either one entry of
        ``proposal_bytes_max``, or several entries with ``append_bytes_max`` in total.
        """
        ...

    async def start(self, handler: TransportHandler) -> None:
        """Begin to listen for messages, and pass them to ``handler``."""
        ...

    def connect(self, addresses: Mapping[NodeId, str]) -> None:
        """Replace the addresses of all nodes. ``addresses`` maps each node id to ``host:port``.
        Host names are resolved again for each connection.
        """
        ...

    def send(self, messages: tuple[Message, ...]) -> None:
        """Send messages. This method never blocks and never raises an exception. Messages that
        can't be sent are dropped.

        There are two kinds of messages: control messages (:data:`raft.core.messages.CONTROL`) and
        bulk messages (all others). A control message never waits for a bulk message. Messages of
        the same kind to the same recipient keep their order, except that responses may overtake
        other messages.
        """
        ...

    async def send_snapshot(self, message: InstallSnapshot, source: SnapshotSource) -> None:
        """Stream a snapshot to the node ``message.to``. When the snapshot is complete, deliver
        ``message`` to the same node.

        If the transfer fails, the recipient keeps the received part of the snapshot for some time.
        If the same snapshot is sent again during this time, only the missing part is transferred.

        :raises OSError: when the snapshot can't be sent. The caller reports this failure to the
            core.
        """
        ...

    async def stop(self) -> None:
        """Stop listening, and drop all queued messages."""
        ...


@runtime_checkable
class Connecting(Protocol):
    """An optional extra interface for transports that keep connections to their peers."""

    def ensure_connection(self, peer: NodeId) -> bool:
        """Return whether the connection that carries entries and proposals to ``peer`` is open. If
        it is not, begin to open it. This method never blocks.

        A follower forwards proposals only over an open connection. So if the leader has failed, the
        proposals have certainly not left the node, and can wait for the next leader.
        """
        ...
