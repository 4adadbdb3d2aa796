"""Peer probing, which prevents a recovery while other members are running with data."""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from raft.core.model import NodeId
from raft.transport.http_client import call
from raft.transport.resolver import Resolver
from raft.transport.security import Security, load_contexts
from service.agent.membership.bootstrap import ROUTE
from service.agent.membership.shared_names import all_addresses
from service.agent.peer_calls import ErrorResponse
from service.certificates.node_dir import SETTINGS
from service.offline.directory import DataDirectoryError
from service.offline.recovery import RecoveryPlan

PROBE_TIMEOUT_SECONDS = 3.0


class PeerResponse(NamedTuple):
    """The result of probing a peer address.

    :param text: a human-readable description of the response.
    :param cluster_id: the peer's cluster ID. Empty if it didn't respond or has no cluster.
    :param node: the peer's node ID. Empty if it didn't respond.
    :param refused: whether something is listening but rejected us, as a node that requires a client
        certificate would.
    :param name: the peer's node name. Empty if it didn't respond.
    """

    address: str
    text: str
    cluster_id: str = ""
    node: NodeId = ""
    refused: bool = False
    name: str = ""


def certificate(environ: Mapping[str, str]) -> Security | None:
    """Load the certificate from the ``KVORUM_PEER_TLS_*`` variables, or return None if unset.

    :raises DataDirectoryError: if the files can't be loaded.
    """
    paths = [Path(environ.get(f"KVORUM_{name.upper()}", "")) for name in SETTINGS]
    if Path() in paths:  # an unset variable yields an empty path
        return None
    try:
        return Security(load_contexts(*paths), lambda _name, _node: True, optional=True)
    except OSError as error:
        raise DataDirectoryError(f"the certificate {paths[0]} can't be used: {error}") from error


def expand(address: str) -> list[str]:
    """Return a ``host:port`` for each node that shares a DNS name.

    An address that can't be resolved is returned as is, so that probing it reports the error.
    """

    async def resolve() -> list[str]:
        resolver = Resolver()
        try:
            return await all_addresses(resolver, [address])
        finally:
            await resolver.stop()

    return asyncio.run(resolve()) or [address]


def probe(addresses: Sequence[str], security: Security | None = None) -> list[PeerResponse]:
    """Query all addresses concurrently for their node and cluster IDs."""

    async def probe_all() -> list[PeerResponse]:
        return await asyncio.gather(*(_probe(address, security) for address in addresses))

    return asyncio.run(probe_all())


def check_none_running(plan: RecoveryPlan, responses: Sequence[PeerResponse]) -> None:
    """Verify that no member of the old cluster is running with data.

    :raises DataDirectoryError: if one is, or if a peer won't tell us.
    """
    if refused := [response.address for response in responses if response.refused]:
        raise DataDirectoryError(
            f"a process at {', '.join(refused)} rejected the connection. If it's a kvorum node,"
            " set KVORUM_PEER_TLS_CERT, KVORUM_PEER_TLS_KEY and KVORUM_PEER_TLS_CA to this node's"
            " TLS files and try again. Otherwise, stop the process"
        )
    cluster_id = plan.recovery_record.from_cluster
    names = {member.name for member in plan.old.members}
    for response in responses:
        if response.name in names and response.cluster_id not in ("", cluster_id):
            raise DataDirectoryError(
                f"another cluster is already running: {response.address} {response.text}. If it"
                " came from an earlier recovery, set this node's data aside to join it."
                " Otherwise, stop its nodes first"
            )
    # This includes nodes that joined while this one was down, which its log doesn't list.
    running = {
        response.node: response for response in responses if response.cluster_id == cluster_id
    }
    if copy := running.get(plan.member.id):
        raise DataDirectoryError(
            f"this node is already running with another copy of its data at {copy.address}; stop"
            " it first"
        )
    if running:
        nodes = ", ".join(sorted(f"{peer.name} at {peer.address}" for peer in running.values()))
        remedy = (
            "Stop them"
            if plan.repairs_log
            else "Start this node normally. If there's still no leader, stop the nodes with data"
        )
        raise DataDirectoryError(
            f"other members are still running and may have newer writes ({nodes}). {remedy}, and"
            " pass their directories with --compare (see docs/operations/recovery.md)"
        )


async def _probe(address: str, security: Security | None) -> PeerResponse:
    send = partial(call, address, security=security)
    try:
        hello = await replace(ROUTE, seconds=PROBE_TIMEOUT_SECONDS).call(send, None)
    except ErrorResponse as error:
        return PeerResponse(
            address, f"responds with status {error.status}", refused=error.status == 403
        )
    except (ConnectionResetError, ConnectionAbortedError) as error:
        return PeerResponse(address, f"rejects the connection ({error})", refused=True)
    except OSError as error:
        return PeerResponse(address, f"does not respond ({error})")
    except ValueError:
        return PeerResponse(address, "is not a compatible kvorum node")
    if hello.cluster is None:
        return PeerResponse(
            address,
            f"responds as {hello.name}, with no data or cluster",
            node=hello.incarnation,
            name=hello.name,
        )
    return PeerResponse(
        address,
        f"responds as {hello.name} of cluster {hello.cluster.cluster_id}",
        hello.cluster.cluster_id,
        hello.incarnation,
        name=hello.name,
    )
