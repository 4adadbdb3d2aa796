"""Real agents keep serving while their name server is down."""

import asyncio
import socket
from typing import Any

import pytest

from raft.testing.servers import until
from tests.support.agent.agent_cluster import AgentCluster, wait_until_settled
from tests.support.cluster import free_ports

pytestmark = [pytest.mark.gate, pytest.mark.slow]


@pytest.mark.parametrize("failure", ["silence", "servfail", "nxdomain"])
async def test_nodes_reconnect_and_replace_the_leader_without_dns(
    cluster: AgentCluster, monkeypatch: pytest.MonkeyPatch, failure: str
) -> None:
    is_down = False

    async def getaddrinfo(_host: str, port: int, **_: object) -> list[Any]:
        if not is_down:
            return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]
        if failure == "silence":
            await asyncio.Event().wait()
        if failure == "nxdomain":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", getaddrinfo)
    ports = dict(zip("abc", free_ports(3), strict=True))
    members = ",".join(f"{name}=https://{name}.test:{port}" for name, port in ports.items())
    for name, port in ports.items():
        cluster.start(
            cluster.certificate(name),
            name=name,
            peer_bind=f"127.0.0.1:{port}",
            peer_advertise=f"{name}.test:{port}",
            initial_cluster=members,
        )
    nodes = [await wait_until_settled(node) for node in cluster.nodes]

    is_down = True
    *survivors, leader = sorted(nodes, key=lambda node: node.server.leads)
    for node in nodes:
        for connection in tuple(node._http.connections):
            connection.abort()
    await leader.stop()

    await until(lambda: any(node.server.leads for node in survivors), "there's a new leader")
    for node in survivors:
        await node.catch_up()
    discovery = survivors[0].context.discovery
    # Only Raft ignores NXDOMAIN, so discovery loses the other survivor too.
    lost = [survivors[1], leader] if failure == "nxdomain" else [leader]
    names = {node.flags["name"] for node in lost}
    await until(lambda: set(discovery.unreachable) == names, "the lost nodes are unreachable")
    assert "its host name can't be resolved" in discovery.warnings[0]
