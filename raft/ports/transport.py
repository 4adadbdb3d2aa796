"""The network transport interface."""

from collections.abc import Mapping
from typing import Protocol, runtime_checkable

from raft.core.messages import InstallSnapshot, Message
from raft.core.model import NodeId
from raft.ports.storage import SnapshotSink, SnapshotSource


class TransportHandler(Protocol):
    """Callbacks that a transport invokes on the event loop thread."""

    def receive(self, messages: tuple[Message, ...]) -> None:
        """Handle a batch of messages in the order they were sent. Must not block."""
        ...

    def begin_snapshot(self, message: InstallSnapshot) -> SnapshotSink:
        """Return a sink for an incoming snapshot.

        The transport writes the data, commits the sink, and then passes ``message`` to
        :meth:`receive`.
        """
        ...

    def unreachable(self, peer: NodeId) -> None:
        """Handle the report that messages to a peer have probably been lost."""
        ...

    def disconnected(self, peer: NodeId) -> None:
        """Handle the optional report that a connection to or from a peer has closed."""
        ...

    def dial_failed(self, peer: NodeId) -> None:
        """Handle the optional report that an attempt to connect to a peer has failed.

        It lets followers replace a crashed leader before their election timeout. Reporting a peer
        that's still alive is safe.
        """
        ...


class Transport(Protocol):
    """Best-effort message delivery between nodes, used only from the event loop thread.

    Messages may be lost, delayed, duplicated, or reordered. However, a ``ProposeRequest`` must
    never be duplicated, because the leader would append its commands twice.
    """

    @property
    def message_bytes_max(self) -> int:
        """The maximum message size in bytes.

        Larger messages are dropped, so the library checks proposals and results before sending
        them. The limit must accommodate a single entry of ``proposal_bytes_max`` as well as a batch
        of ``append_bytes_max``.
        """
        ...

    async def start(self, handler: TransportHandler) -> None:
        """Start listening, and pass incoming messages to ``handler``."""
        ...

    def connect(self, addresses: Mapping[NodeId, str]) -> None:
        """Replace the mapping of node IDs to ``host:port`` addresses.

        Hostnames are resolved on every connection attempt.
        """
        ...

    def send(self, messages: tuple[Message, ...]) -> None:
        """Send messages without blocking or raising, dropping any that can't be delivered.

        Control messages (:data:`raft.core.messages.CONTROL`) never queue behind bulk messages (all
        others). Within each class, messages to a given peer stay in order, except that responses
        may overtake other messages.
        """
        ...

    async def send_snapshot(self, message: InstallSnapshot, source: SnapshotSource) -> None:
        """Stream a snapshot to ``message.to``, and then deliver ``message``.

        The recipient retains partial data for a while, so retrying the same snapshot resumes the
        transfer.

        :raises OSError: if the transfer fails. The caller reports the failure to the core.
        """
        ...

    async def stop(self) -> None:
        """Stop listening, and drop all queued messages."""
        ...


@runtime_checkable
class Connecting(Protocol):
    """An optional extra interface for transports that keep connections to their peers."""

    def ensure_connection(self, peer: NodeId) -> bool:
        """Return whether the bulk connection to ``peer`` is open, dialing in the background if not.

        Followers only forward proposals over an open connection. If the leader is down, the
        proposals are then known to be unsent and can safely wait for the next leader.
        """
        ...
