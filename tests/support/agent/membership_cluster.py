"""An in-memory Raft cluster for testing membership changes."""

from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
import pytest

from raft.core.model import Boundary, HardState
from raft.storage.memory import MemorySnapshots
from raft.testing.servers import FAST_CONFIG, ListMachine, Servers, SlowLog
from service.agent.membership import bootstrap, changes, joining, member_requests, members, removal
from service.agent.membership.bootstrap import VERSION, Hello
from service.agent.membership.changes import MemberChanges
from service.agent.membership.identity import Cluster
from service.agent.membership.member_requests import MemberRequests
from service.domain.levels import FEATURE_LEVEL
from service.ipc import membership as ask
from service.ipc.problems import ProblemType

CLUSTER_ID = "c1"


def shorten_retry_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reduce the membership retry intervals to 10 milliseconds."""
    for module in (changes, member_requests):
        monkeypatch.setattr(module, "INTERVAL_SECONDS", 0.01)
    monkeypatch.setattr(joining, "INTERVAL_SECONDS", 0.01)
    monkeypatch.setattr(removal, "INTERVAL_SECONDS", 0.01)


class Admission:
    """Stands in for ``Invitations`` in a cluster without TLS, where any server may join."""

    def __init__(self, call: Any) -> None:
        self._call = call

    def describe(self) -> dict[str, Any]:
        return {}

    def released(self) -> dict[str, str]:
        return {}

    async def identify(self, address: str) -> tuple[Hello, None]:
        return await bootstrap.fetch_hello(self._call, address), None

    async def check(self, *_arguments: object) -> None:
        pass

    async def admit(self, *_arguments: object, **_options: object) -> str:
        return ""

    async def revoke(self, _member: object) -> str:
        return ""

    async def release(self, _member: object, *, is_released: bool) -> None:
        pass


def make_member_requests(
    server: Any, call: Any, level: Callable[[], int] = lambda: FEATURE_LEVEL
) -> MemberRequests:
    """Build a membership request handler that admits any server."""

    async def health() -> dict[str, Any]:
        return {}

    admission: Any = Admission(call)
    made = MemberChanges(
        CLUSTER_ID, server, call, config=FAST_CONFIG, required_level=level, admission=admission
    )
    return MemberRequests(
        CLUSTER_ID, server, call, changes=made, tick_ms=FAST_CONFIG.tick_ms, health=health
    )


class MembershipCluster:
    """In-memory Raft servers with membership handlers and a fake peer network."""

    def __init__(self, servers: Servers) -> None:
        self.servers = servers
        self.required_level = FEATURE_LEVEL
        self.at: dict[tuple[str, str], Callable[[bytes], Awaitable[tuple[int, bytes]]]] = {}
        self.members = {name: self._serve(name) for name in servers.running}

    def _serve(self, name: str) -> MemberRequests:
        made = make_member_requests(self.servers[name], self.call, lambda: self.required_level)
        self.at[name, members.PATH] = made.handle_peer
        self.introduce(
            Hello(VERSION, name, name, [], Cluster(CLUSTER_ID, []), level=FEATURE_LEVEL), name
        )
        return made

    async def call(
        self, address: str, path: str, body: bytes, _seconds: float
    ) -> tuple[int, bytes]:
        """Route a peer request to the handler registered for its address and path."""
        address = address.removesuffix(":8300")
        if (address, path) not in self.at:
            raise ConnectionRefusedError(f"nobody at {address}")
        return await self.at[address, path](body)

    def introduce(self, hello: Hello, address: str) -> None:
        """Make ``address`` respond to hello requests with ``hello``."""

        async def answer(_: bytes) -> tuple[int, bytes]:
            return 200, msgspec.json.encode(hello)

        self.at[address.removesuffix(":8300"), bootstrap.PATH] = answer

    async def empty(self, name: str, id_: str) -> None:
        """Start a server with no data. Its ID doubles as its address."""
        servers = self.servers
        servers.names += (id_,)
        servers.logs[id_] = SlowLog()
        servers.logs[id_].reset(Boundary(), HardState())
        servers.snapshots[id_] = MemorySnapshots()
        servers.machines[id_] = ListMachine()
        servers.observations[id_] = []
        server = await servers.start(id_)
        server.add_addresses({other: other for other in servers.names})
        self.introduce(Hello(VERSION, name, id_, [], None, level=FEATURE_LEVEL), id_)

    async def ask(self, name: str, operation: ask.Operation) -> ask.Reply:
        """Send a membership request to the named server."""
        return await self.members[name].handle(ask.encode(operation))


def kind(reply: ask.Reply) -> ProblemType:
    """Check an error response's status and outcome, and return its problem type."""
    status, answer = reply
    assert status == answer["status"] != 200
    assert answer["outcome"] == (
        "unknown" if ask.kind_of(answer) == ask.OUTCOME_UNKNOWN else "rejected"
    )
    return ask.kind_of(answer)


def others(cluster: MembershipCluster) -> list[str]:
    """Return the followers' names."""
    [leader] = cluster.servers.leaders()
    return [name for name in "abc" if name != leader]


def servers_except(name: str) -> list[str]:
    """Return the names of the other two servers."""
    return [other for other in "abc" if other != name]


def wanted(**fields: Any) -> ask.Add:
    """Build a request to add server ``b``, with optional field overrides."""
    return ask.Add(**{"name": "b", "address": "b:1", **fields})
