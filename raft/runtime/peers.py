"""Peer addresses and reachability.

Addresses come from four sources, in order of precedence:

1. Addresses that the application has verified (:attr:`Addresses.verified`). These let members elect
   a leader after their addresses change.
2. Unverified addresses from the application (:meth:`Addresses.add_unverified`). A joining node
   replays old configurations with potentially stale addresses, so these override the configuration
   until the node has all committed entries.
3. The latest configuration in the log.
4. Earlier configurations seen since startup. Former members must stay reachable because, for
   example, a leader that removes itself still needs acknowledgments for that change.
"""

from collections.abc import Mapping

from raft.core.messages import AppendRequest
from raft.core.model import Configuration, NodeId
from raft.core.node import RaftNode
from raft.core.roles import Role
from raft.ports.transport import Transport


class Addresses:
    """The addresses of other servers, from the cluster's configuration and from the application.

    :ivar verified: the addresses at which the application has reached other servers.
    """

    def __init__(self) -> None:
        self.verified: dict[NodeId, str] = {}
        self._seen: dict[NodeId, str] = {}
        self._configured: dict[NodeId, str] = {}
        self._unverified: dict[NodeId, str] = {}

    def configure(self, configuration: Configuration) -> None:
        """Store the members' network addresses after the cluster's membership has changed."""
        self._configured = {member.id: member.address for member in configuration.members}
        self._seen |= self._configured

    def add_unverified(
        self, addresses: Mapping[NodeId, str], newest: Configuration | None = None
    ) -> None:
        """Add unverified addresses supplied by the application.

        :param newest: the current configuration if this node is the leader. A leader's
            configuration is up to date, so it takes precedence.
        :raises ValueError: if an ID or address is empty. Nothing is changed.
        """
        self._unverified |= _validate_addresses(addresses)
        if newest is not None:
            self.caught_up(newest)

    def caught_up(self, newest: Configuration) -> bool:
        """Drop unverified overrides for members now that the configuration is up to date.

        :param newest: the current configuration, which :meth:`configure` may not have seen yet.
        :returns: whether any address changed.
        """
        if not self._unverified:
            return False
        self.configure(newest)
        changed = any(
            self._configured.get(node, address) != address
            for node, address in self._unverified.items()
        )
        self._unverified = {
            node: address
            for node, address in self._unverified.items()
            if node not in self._configured
        }
        return changed

    def peer_addresses(self, me: NodeId) -> dict[NodeId, str]:
        """Return a map from node ID to ``host:port`` for all known nodes except ``me``."""
        addresses = {**self._seen, **self._configured, **self._unverified, **self.verified}
        addresses.pop(me, None)
        return addresses


def _validate_addresses(addresses: Mapping[NodeId, str]) -> dict[NodeId, str]:
    for node, address in addresses.items():
        if not (isinstance(node, str) and node and isinstance(address, str) and address):
            raise ValueError(
                f"can't use address {address!r} for server {node!r}; both must be strings and not"
                " empty"
            )
    return dict(addresses)


def has_all_committed_entries(message: AppendRequest, node: RaftNode) -> bool:
    """Return whether ``node``, having handled ``message``, has every entry committed before it.

    This is False until the leader commits an entry in its own term, since its commit index may be
    stale until then.
    """
    return message.term == node.term == node.commit_term and message.commit <= node.commit_index


class AddressUpdater:
    """Keeps the transport's address book up to date.

    :ivar addresses: all addresses that this node knows.
    """

    def __init__(self, node: RaftNode, transport: Transport) -> None:
        self.addresses = Addresses()
        self._node = node
        self._transport = transport

    def add_addresses(self, addresses: Mapping[NodeId, str], *, verified: bool) -> None:
        """Store peer addresses that the application has supplied, and update the transport.
        ``verified`` addresses override those in the cluster's configuration.
        """
        if verified:
            self.addresses.verified = _validate_addresses(addresses)
        else:
            is_leader = self._node.role is Role.LEADER
            self.addresses.add_unverified(
                addresses, self._node.configuration if is_leader else None
            )
        self._update_transport()

    def configured(self) -> None:
        """Update the transport's addresses after a configuration change."""
        self.addresses.configure(self._node.configuration)
        self._update_transport()

    def elected(self) -> None:
        """Switch to the peer addresses in this node's log, because it has become the leader.

        A leader's log has the cluster's newest configuration.
        """
        if self.addresses.caught_up(self._node.configuration):
            self._update_transport()

    def appended(self, message: AppendRequest) -> None:
        """Switch to the peer addresses in this node's log once it has caught up with the leader.

        Until then, addresses from the application have priority. Call this after each append
        request.
        """
        if has_all_committed_entries(message, self._node) and self.addresses.caught_up(
            self._node.configuration
        ):
            self._update_transport()

    def _update_transport(self) -> None:
        self._transport.connect(self.addresses.peer_addresses(self._node.node_id))


class Contact:
    """Remembers which peers are unreachable, and when each peer became reachable again."""

    def __init__(self) -> None:
        self._unreachable: set[NodeId] = set()
        self._reconnected_at: dict[NodeId, float] = {}
        self.commit_index = 0  # the highest one that a leader has reported

    def record_commit(self, index: int) -> None:
        """Record that a leader has committed ``index``, which may be beyond the local log."""
        self.commit_index = max(self.commit_index, index)

    def mark_unreachable(self, peer: NodeId) -> None:
        """Mark a peer as unreachable, because messages to it were lost."""
        self._unreachable.add(peer)

    def mark_reachable(self, peer: NodeId, now: float) -> None:
        """Mark a peer as reachable, because a message from it has arrived.

        :param now: the time of the event loop, in seconds.
        """
        if peer in self._unreachable:
            self._unreachable.discard(peer)
            self._reconnected_at[peer] = now

    def is_lost(self, peer: NodeId | None) -> bool:
        """Whether messages to the peer would probably be lost now."""
        return peer in self._unreachable

    def reconnected_at(self, peer: NodeId) -> float:
        """Return the event loop time when a peer last reconnected, or 0 if it never has."""
        return self._reconnected_at.get(peer, 0.0)
