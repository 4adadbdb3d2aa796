"""Detects that this node was removed from the cluster.

The leader often stops replicating to a removed node before it receives the new configuration. The
local log can't prove a removal either, since a configuration without the node could predate its
addition. The node therefore queries its peers, and only trusts a member list confirmed by the
leader.

A missing ID doesn't always mean removal. If a node lost its disk, rejoined under a new ID, and was
then restored from an old copy, it starts with its old ID. In that case, it's repaired as if it had
lost its disk again.
"""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from functools import partial

import msgspec

from raft.errors import StorageCorrupt
from raft.runtime.server import RaftServer
from raft.transport.resolver import Resolver
from service.agent.membership.identity import Identity
from service.agent.membership.members import PATH, Envelope, wrap
from service.agent.membership.shared_names import all_addresses
from service.agent.peer_calls import Call, PeerRoute
from service.ipc import membership as operations

INTERVAL_SECONDS = 1.0


class MemberView(msgspec.Struct, frozen=True):
    """One entry in the leader's member list."""

    id: str
    name: str
    address: str


class MembershipView(msgspec.Struct, frozen=True):
    """The leader's list of members, decoded to check whether this node was removed.

    See :func:`service.agent.membership.members.document`.
    """

    cluster_id: str
    committed: bool
    members: list[MemberView]
    released: list[str] = []


_ROUTE = PeerRoute(PATH, Envelope, MembershipView, seconds=10.0)


async def until_removed(
    server: RaftServer,
    cluster_id: str,
    addresses: Mapping[str, str],
    call: Call,
    seeds: Sequence[str] = (),
    *,
    resolver: Resolver,
) -> MembershipView:
    """Wait until this node is removed, and return the leader's member list.

    Peers are only queried while the leader is unknown or missing from the local configuration. Any
    addresses they report are passed on to the Raft server.

    :param addresses: additional peer addresses, by node ID.
    :param seeds: addresses from the settings, in case every member has moved.
    """
    while True:
        await asyncio.sleep(INTERVAL_SECONDS)
        if server.leader is not None and server.leader in server.status().configuration:
            continue
        peer_addresses = {
            **addresses,
            **{member.id: member.address for member in server.status().configuration.members},
        }
        peer_addresses.pop(server.node_id, None)
        targets = (*peer_addresses.values(), *await all_addresses(resolver, seeds))
        view = await _fetch_first_view(targets, cluster_id, call)
        if view is None:
            continue
        members = {member.id: member.address for member in view.members}
        if server.node_id not in members:
            return view
        server.add_addresses(members)
        addresses = {**addresses, **members}


def check_disk(me: Identity, address: str, members: Sequence[MemberView]) -> None:
    """Check whether this node's ID is missing from ``members`` because its disk was rolled back.

    A member with the same name but a different address may be an intentional replacement, so that
    case counts as a removal.

    :param address: this node's peer address.
    :raises StorageCorrupt: if this node has already rejoined under a new ID.
    """
    new_id = next(
        (member.id for member in members if (member.name, member.address) == (me.name, address)),
        None,
    )
    if new_id is not None:
        raise StorageCorrupt(
            "verify cluster membership",
            f"the data belongs to {me.name} with ID {me.incarnation}, but this node has since"
            f" rejoined as {new_id}: the disk holds an older copy",
        )


async def _fetch_first_view(
    addresses: Collection[str], cluster_id: str, call: Call
) -> MembershipView | None:
    """Return the first committed member list that a peer provides, or None.

    Peers are queried concurrently, because a request to a dead or removed node takes seconds to
    fail.
    """
    targets = dict.fromkeys(addresses)
    tasks = [asyncio.create_task(_fetch_view(address, call)) for address in targets]
    try:
        for response in asyncio.as_completed(tasks):
            view = await response
            if view is not None and view.cluster_id == cluster_id and view.committed:
                return view
        return None
    finally:
        for task in tasks:
            task.cancel()


async def _fetch_view(address: str, call: Call) -> MembershipView | None:
    """Fetch the leader's member list through a peer, or return None on failure."""
    try:
        return await _ROUTE.call(partial(call, address), wrap(operations.Members(released=True)))
    except (OSError, ValueError):
        return None
