"""Real agents with TLS form and join a cluster through one DNS name."""

import asyncio
import shutil
import socket
from pathlib import Path
from typing import Any

import pytest

from raft.testing.servers import until
from service.agent.integrity.quarantine import Kind, quarantine_data
from service.agent.membership.diagnosis import EMPTY_DISK
from service.ipc import membership as ask
from tests.support.agent.agent_cluster import AgentCluster, Node, wait_until_settled
from tests.support.cluster import free_ports

pytestmark = pytest.mark.slow

NAME = "nodes.test"


class Pods:
    """Nodes that get a new address on every start, plus a fake DNS resolver.

    :ivar cached: The DNS result for :data:`NAME`, or None to return the running nodes.
    """

    def __init__(self, cluster: AgentCluster) -> None:
        self.cached: list[str] | None = None
        self.running: dict[str, Node] = {}
        self.lookups = 0
        self._cluster = cluster
        self._port = free_ports(1)[0]
        loop = asyncio.get_running_loop()
        self._system = loop.getaddrinfo
        loop.getaddrinfo = self._getaddrinfo

    def hosts(self) -> list[str]:
        """The IP addresses of the running nodes."""
        return [node.address.partition(":")[0] for node in self.running.values()]

    async def _getaddrinfo(self, host: str, port: int, **options: Any) -> list[Any]:
        if host != NAME:
            return await self._system(host, port, **options)
        self.lookups += 1
        hosts = self.hosts() if self.cached is None else self.cached
        if not hosts:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (ip, port)) for ip in hosts]

    def start(self, name: str, **more: str) -> Node:
        """Start a node, by default with an empty disk."""
        address = f"127.0.0.{len(self._cluster.nodes) + 2}:{self._port}"
        self.running[name] = self._cluster.start(
            self._cluster.certificate(name), name=name, peer_bind=address, discover=NAME, **more
        )
        return self.running[name]

    async def settle(self) -> set[str]:
        """Wait until the running nodes are the only members, and return their clusters' ids."""
        nodes = [await wait_until_settled(node) for node in self.running.values()]
        wanted = {node.address for node in nodes}
        await until(
            lambda: all(
                {member.address for member in node.server.status().configuration.members} == wanted
                for node in nodes
            ),
            "all nodes know the present addresses",
        )
        return {node.context.cluster_id for node in nodes}


async def test_first_node_forms_no_second_cluster_after_losing_its_disk(
    cluster: AgentCluster,
) -> None:
    """This holds even with ``expect=1``, regardless of what DNS returns."""
    pods = Pods(cluster)
    pods.start("a", expect="1")
    first = await pods.settle()
    pods.start("b", expect="1")
    pods.start("c", expect="1")
    assert await pods.settle() == first
    await pods.running["a"].stop()
    pods.cached = []
    empty = pods.start("a", expect="1")
    await until(lambda: "can't be resolved" in empty.waits_for, "the node misses the name")
    pods.cached = [pods.hosts()[0], "127.0.0.99"]
    await until(lambda: "waiting for 127.0.0.99:" in empty.waits_for, "the node waits")
    pods.cached = None
    assert await pods.settle() == first


async def test_cluster_recovers_after_all_nodes_restart_with_new_addresses(
    cluster: AgentCluster,
) -> None:
    """The members reconnect once the DNS cache expires, and a wiped node rejoins."""
    pods = Pods(cluster)
    for name in "abc":
        pods.start(name)
    first = await pods.settle()
    assert len(first) == 1
    for node in pods.running.values():
        await node.catch_up()
    pods.cached = pods.hosts()
    old = dict(pods.running)
    await asyncio.gather(*(node.stop() for node in old.values()))
    pods.start("a")
    for name in "bc":
        pods.start(name, data_dir=old[name].flags["data_dir"])
    before = pods.lookups
    await until(lambda: pods.lookups > before + 6, "the nodes have got the old addresses")
    pods.cached = None
    assert await pods.settle() == first


async def test_removed_node_rejoins_by_dns_name_after_all_addresses_change(
    cluster: AgentCluster,
) -> None:
    """With ``expect=1``, the node could otherwise form a cluster on its own."""
    pods = Pods(cluster)
    a = pods.start("a", expect="1")
    first = await pods.settle()
    b = pods.start("b", expect="1")
    await pods.settle()
    await a.operate(ask.Keep(["a"]))
    await until(lambda: "at its next start" in b.waits_for, "b stays out")
    for node in (b, a):
        await node.stop()
    for node in (b, a):
        pods.start(node.flags["name"], expect="1", data_dir=node.flags["data_dir"])
    await wait_until_settled(pods.running["a"])
    await until(lambda: len(pods.running["a"].server.status().peers) == 1, "b has returned")
    assert await pods.settle() == first


async def test_sole_voter_updates_its_address_without_confirmation_from_a_learner(
    cluster: AgentCluster,
) -> None:
    """A joining learner can't confirm the address, and needs it to finish joining."""
    pods = Pods(cluster)
    old = pods.start("a", expect="1")
    await pods.settle()
    learner = pods.start("b", expect="1", join_as="learner")
    await until(lambda: len(old.server.status().peers) == 1, "b was added")
    for node in (learner, old):
        await node.stop()
    del pods.running["b"]
    a = await wait_until_settled(pods.start("a", expect="1", data_dir=old.flags["data_dir"]))
    await until(
        lambda: a.server.status().configuration.voters[0].address == a.address,
        "the configuration has the new address",
    )


async def test_survivor_reports_members_that_came_back_empty_at_new_addresses(
    cluster: AgentCluster,
) -> None:
    """Nothing responds at their old addresses, but the network isn't to blame."""
    pods = Pods(cluster)
    survivor, *lost = [pods.start(name) for name in "abc"]
    await pods.settle()
    await asyncio.gather(*(node.stop() for node in lost))
    for name in "bc":
        pods.start(name)
    await until(
        lambda: sum(EMPTY_DISK in warning for warning in survivor.context.warnings()) == 2,
        "the survivor reports both empty nodes",
    )


@pytest.mark.parametrize("kind", [Kind.BY_HAND, Kind.DAMAGED, Kind.REMOVED])
async def test_no_cluster_forms_until_set_aside_data_is_moved_away(
    cluster: AgentCluster, kind: Kind, tmp_path: Path
) -> None:
    """The node with the old data also holds back a node that could form a cluster alone."""
    pods = Pods(cluster)
    node = pods.start("b", expect="1")
    old_cluster = await pods.settle()
    await node.stop()
    data_dir = node.flags["data_dir"]
    saved = quarantine_data(Path(data_dir), kind)
    node = pods.start("b", expect="1", data_dir=data_dir)
    empty = pods.start("a", expect="1")
    await until(lambda: f"set aside in {saved}" in node.waits_for, "b names its old data")
    await until(lambda: "waiting for b to agree" in empty.waits_for, "a waits for b")

    await node.stop()
    shutil.move(saved, tmp_path)
    pods.start("b", expect="1", data_dir=data_dir)
    assert len(await pods.settle() - old_cluster) == 1
