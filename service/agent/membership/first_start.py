"""Forms or joins a cluster, depending on the settings, when a node starts without data."""

import asyncio
import logging
import socket
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from kvorum.addresses import Address, parse_address
from raft.storage.sqlite import SqliteLog
from raft.transport.resolver import Resolver
from service.agent.membership import identity, rejoin
from service.agent.membership.bootstrap import Bootstrap, Search
from service.agent.membership.identity import Cluster, Identity
from service.agent.membership.joining import AS_VOTER, FetchTrustView, Joined, Joiner
from service.agent.membership.shared_names import all_addresses, call_any
from service.agent.peer_calls import Call
from service.settings import Settings
from service.settings.rules import seeds

log = logging.getLogger(__name__)


def create_bootstrap(
    settings: Settings,
    hello: Identity,
    store: SqliteLog,
    call: Call,
    acl: Callable[[], tuple[bool, bool]],
    *,
    former_data: Sequence[Path],
) -> Bootstrap:
    """Build a :class:`Bootstrap` from the settings and the stored cluster record.

    :param acl: returns whether ACLs are enabled and whether they deny by default.
    :param call: sends one request to a peer.
    :param former_data: the directories that hold data this node has set aside.
    """
    cluster = identity.load_cluster(store)
    if cluster is None and rejoin.load(settings.data_dir):
        return Bootstrap(hello, (), None, call, acl)  # no other node can count it as a founder
    search = None
    if settings.discover:
        search = Search(
            settings.discover,
            settings.expect,
            settings.peer_advertise,
            partial(_resolve, settings.discover, settings.peer_bind),
            identity.load_founders(store),
            partial(identity.save_founders, store),
            votes=settings.join_as == AS_VOTER,
        )
    members = () if settings.join or search else settings.members
    return Bootstrap(hello, members, cluster, call, acl, search=search, former_data=former_data)


async def become_member(
    settings: Settings,
    store: SqliteLog,
    bootstrap: Bootstrap,
    call: Call,
    fetch_view: FetchTrustView,
    *,
    resolver: Resolver,
) -> Cluster:
    """Form or join a cluster, and persist the cluster record.

    :param fetch_view: fetches the members' TLS keys from the leader after joining. If it returns
        False, the join is retried.
    :raises FormationFailed: if the settings make it impossible to form or join a cluster.
    """
    hello = bootstrap.hello()
    rejoin_info = rejoin.load(settings.data_dir)
    joiner = Joiner(
        Identity(identity.FORMAT, hello.name, hello.incarnation),
        settings.peer_advertise,
        settings.join_targets,
        settings.join_as,
        partial(call_any, call, resolver=resolver),
        returning=not (settings.join or settings.discover or rejoin_info),
        ticket=settings.join_ticket,
    )
    notify = partial(setattr, bootstrap, "waiting_for")
    if rejoin_info is not None:
        joined = await _rejoin(
            rejoin_info,
            seeds(settings),
            joiner,
            call,
            resolver=resolver,
            notify=notify,
            fetch_view=fetch_view,
        )
    else:
        joined = await joiner.run(notify, fetch_view) if settings.join else None
    while joined is None:  # the members may move between two attempts
        result = await bootstrap.find()
        if isinstance(result, Cluster):
            identity.join(store, result)
            names = ", ".join(member.name for member in result.members)
            log.info("joined cluster %s with initial members %s", result.cluster_id, names)
            return result
        joiner.targets = result.addresses
        joined = await joiner.attempt(notify, fetch_view)
    identity.save_joined_cluster(store, joined.cluster_id, joined.addresses)
    log.info("this node was added to cluster %s", joined.cluster_id)
    return Cluster(joined.cluster_id, [])


async def _rejoin(
    rejoin_info: rejoin.RejoinInfo,
    targets: Sequence[str],
    joiner: Joiner,
    call: Call,
    *,
    resolver: Resolver,
    notify: Callable[[str], None],
    fetch_view: FetchTrustView,
) -> Joined | None:
    """Rejoin this node's former cluster, retrying indefinitely.

    :param targets: additional addresses to try, from the settings.
    """
    while True:
        addresses = await all_addresses(resolver, (*rejoin_info.addresses, *targets))
        joiner.targets = await rejoin.members_among(addresses, rejoin_info.cluster_id, call)
        if not joiner.targets:
            notify(
                f"waiting to rejoin cluster {rejoin_info.cluster_id}, but no member is reachable;"
                " if the cluster is permanently gone, restart this node with an empty data"
                " directory"
            )
        if joined := await joiner.attempt(notify, fetch_view):
            return joined


async def _resolve(name: str, bind: str) -> set[str]:
    """Resolve a DNS name to node addresses, preferring the IP family that this node listens on.

    There's no timeout, because a lookup thread can't be canceled and abandoned ones would pile up.
    """
    host, port = parse_address(name)
    try:
        address_infos = await asyncio.get_running_loop().getaddrinfo(
            host, port, type=socket.SOCK_STREAM
        )
    except UnicodeError as error:
        raise OSError(str(error)) from error
    hosts = {str(address[0]) for *_, address in address_infos}
    is_ipv6 = ":" in parse_address(bind).host
    usable = {host for host in hosts if (":" in host) == is_ipv6}
    return {str(Address(host, port)) for host in usable or hosts}
