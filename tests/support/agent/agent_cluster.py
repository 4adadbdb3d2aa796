"""Runs several complete agents on one event loop, connected over real TLS."""

import asyncio
import shutil
import tempfile
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from raft.config import RaftConfig
from raft.runtime.server import RaftServer
from raft.testing.servers import until
from raft.transport.http_client import call
from raft.transport.security import Security, load_contexts
from service.agent.agent import Agent
from service.agent.membership import members, node_keys
from service.agent.node_context import NodeContext
from service.agent.worker_requests import WorkerRequests
from service.certificates import node_dir
from service.certificates.authority import Authority
from service.certificates.invitation import Invitation, invite, read
from service.features.tasks import FEATURES
from service.ipc import membership as ask
from service.settings import load
from service.settings.reloadable import Sources
from tests.support.cluster import free_ports

SECONDS = 60.0


class Node(Agent):
    """An agent that exposes its internals to tests."""

    def __init__(self, flags: dict[str, str]) -> None:
        settings = load({}, flags=flags)
        super().__init__(
            settings, RaftConfig(**settings.raft_values), Sources(flags, {}, None), FEATURES
        )
        self.flags = flags
        self.address = settings.peer_advertise
        self.task = asyncio.create_task(self.run())

    @property
    def context(self) -> NodeContext | None:
        """The node context, or None until the agent has opened its data directory."""
        return getattr(self, "_node", None)

    @property
    def requests(self) -> WorkerRequests:
        """The handler for web worker requests."""
        return self._workers

    def _handle_signals(self) -> None:
        """Leave signal handling to pytest."""

    @property
    def server(self) -> RaftServer:
        """The running Raft server."""
        assert self.context is not None
        assert self.context.server is not None
        return self.context.server

    @property
    def waits_for(self) -> str:
        """The reason why the node is not ready."""
        if self.task.done():
            self.task.result()
        return self.context.conditions.current[1] if self.context else "starting"

    def is_settled(self) -> bool:
        """Return whether the node is a voter, knows the leader, and has applied a command."""
        if self.waits_for or not self.context or not self.context.running:
            return False
        configuration = self.server.status().configuration
        return (
            self.server.leader is not None
            and self.server.node_id in configuration.voter_ids
            and not configuration.is_joint
            and not self.context.machine.store.is_blank
        )

    async def stop(self) -> None:
        """Stop the agent."""
        self._stop.set()
        await asyncio.wait((self.task,))

    async def operate(self, operation: ask.Operation) -> dict[str, Any]:
        """Send a membership request as an operator, retrying until it succeeds."""
        async with asyncio.timeout(SECONDS):
            while True:
                status, answer = await self.requests._members_handler(ask.encode(operation))
                # A transfer that timed out may have completed by the next attempt.
                if status == 200 or ask.kind_of(answer) == ask.ALREADY_LEADER:
                    return answer
                await asyncio.sleep(0.05)

    async def catch_up(self) -> None:
        """Wait until the node has applied everything that the cluster has committed."""
        await self.server.barrier(SECONDS)
        self._trust.refresh()


class AgentCluster:
    """A certificate authority and the nodes that a test has started."""

    def __init__(self, place: Path) -> None:
        self.place = place
        self.authority = Authority.create(place)
        self.nodes: list[Node] = []

    def certificate(self, name: str, directory: str = "") -> dict[str, str]:
        """Ensure that a node has a certificate, and return its TLS settings.

        :param directory: where to store it. Defaults to the directory that renewals use.
        """
        node_dir.ensure_certificate(self.authority, name, self.place / (directory or name))
        return node_dir.tls_settings(self.place / (directory or name))

    def invite(self, name: str, join: str) -> Invitation:
        """Create an invitation the same way the CLI does."""
        return read(invite(self.authority, name, self.place / name, join))

    def unpack(self, invitation: Invitation) -> dict[str, str]:
        """Unpack an invitation into a new directory, and return the node's settings."""
        found = invitation.settings(Path(tempfile.mkdtemp(dir=self.place)))
        return {name: value for name, value in found.items() if name != "peer_bind"}

    def start(self, settings: dict[str, str], **more: str) -> Node:
        """Start a node, by default with a new address and an empty data directory."""
        address = (settings | more).get("peer_bind") or free_address()
        defaults = {
            "data_dir": tempfile.mkdtemp(dir=self.place),
            "peer_bind": address,
            "peer_advertise": address,
        }
        self.nodes.append(Node(defaults | settings | more))
        return self.nodes[-1]

    async def join(self, name: str, at: Node) -> Node:
        """Join a node using a certificate but no invitation, and wait until it's a voter."""
        return await wait_until_settled(
            self.start(self.certificate(name), name=name, join=at.address)
        )

    async def form(self, *names: str) -> list[Node]:
        """Form a cluster."""
        addresses = {name: free_address() for name in names}
        initial = ",".join(f"{name}=https://{address}" for name, address in addresses.items())
        nodes = [
            self.start(
                self.certificate(name), name=name, peer_bind=address, initial_cluster=initial
            )
            for name, address in addresses.items()
        ]
        return [await wait_until_settled(node) for node in nodes]

    async def wipe(self, node: Node, **more: str) -> Node:
        """Restart a node with an empty data directory."""
        await node.stop()
        await asyncio.to_thread(shutil.rmtree, node.flags["data_dir"])
        return self.start(node.flags, **more)


class RoguePeer:
    """A client that holds a node's credentials and can send arbitrary peer requests."""

    def __init__(self, settings: dict[str, str]) -> None:
        paths = (Path(settings[name]) for name in node_dir.SETTINGS)
        self.security = Security(load_contexts(*paths), lambda _name, _node: True)
        secret = Path(settings["peer_tls_key"]).with_name("node.secret")
        if secret.exists():
            self.security.guard.prove = node_keys.Secret(secret.read_bytes()).prove
        self.call = partial(call, timeout=SECONDS, security=self.security)

    async def ask(self, node: Node, operation: ask.Operation) -> ask.Reply:
        """Send a membership request."""
        envelope = msgspec.json.encode(members.Envelope(msgspec.Raw(ask.encode(operation))))
        status, body = await self.call(node.address, members.PATH, envelope)
        return status, msgspec.json.decode(body)

    async def is_member_at(self, node: Node) -> bool:
        """Return whether ``node`` accepts Raft messages from this peer."""
        status, _ = await self.call(node.address, "/raft/v1/messages", b"")
        assert status in {400, 403}
        return status == 400


def free_address() -> str:
    """Return an unused localhost address."""
    return f"127.0.0.1:{free_ports(1)[0]}"


async def wait_until_settled(node: Node) -> Node:
    """Wait until :meth:`Node.is_settled`."""
    await until(node.is_settled, f"{node.flags['name']} has settled")
    return node
