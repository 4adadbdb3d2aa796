"""Autopilot's server records, default configuration, and dead server cleanup."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raft.core.membership import Remove
from raft.core.model import Configuration, Member
from raft.core.roles import Role
from raft.core.status import PeerStatus, Status
from raft.errors import NotLeader
from service.domain import codec
from service.domain.catalog.autopilot import DEFAULT, AutopilotConfiguration, removable
from service.domain.commands import SetAutopilot
from service.features.catalog import rows as catalog_rows
from service.features.catalog.tasks import DEAD_AFTER_MS, FAILED_AFTER_MS, Autopilot, register
from service.store.reader import Reader
from tests.support.agent.contexts import make_context
from tests.support.state_node import open_machine

TICK_MS = 50
ELECTION_MS = 500


class Cluster:
    """A fake leader with a real state file and simulated followers.

    :ivar silent_ms: the time since each follower's last response.
    :ivar heard: the followers that have responded to this leader at least once.
    """

    leads = True

    def __init__(self, directory: Path, size: int) -> None:
        self.machine = open_machine(directory)
        self.reader = Reader(directory)
        self.members = tuple(
            Member(f"i{number}", f"n{number}", f"host{number}:8300")
            for number in range(1, size + 1)
        )
        self.silent_ms = {member.id: 0 for member in self.members[1:]}
        self.heard = set(self.silent_ms)
        self.changes: list[Any] = []
        self.entries = 0
        self.context, self.registered = make_context(
            self,
            self.machine,
            self.reader,
            raft_tick_ms=str(TICK_MS),
            raft_election_timeout_ms=str(ELECTION_MS),
        )
        self.autopilot = Autopilot(self.context)

    def observe(self, observer: Any) -> Any:
        """Report one election after the task's first role check."""
        asyncio.get_running_loop().call_soon(observer, None)
        return lambda: None

    def status(self) -> Status:
        """Return the status in the Raft core's format."""
        known = {member.id for member in self.members}
        peers = tuple(
            PeerStatus(
                peer, 90 if peer in self.heard else 0, 91, "replicate", 0, 0, silent // TICK_MS
            )
            for peer, silent in self.silent_ms.items()
            if peer in known
        )
        configuration = Configuration(voters=self.members)
        return Status(
            "i1",
            Role.LEADER,
            3,
            "i1",
            "i1",
            1,
            90,
            3,
            90,
            90,
            90,
            0,
            0,
            0,
            0,
            configuration,
            1,
            None,
            peers,
        )

    async def propose(self, batch: list[bytes]) -> None:
        """Apply a command immediately."""
        for data in batch:
            self.entries += 1
            self.machine.apply([(self.machine.applied_index + 1, 1, codec.stamp(data, 1))])

    async def change(self, wanted: Any) -> None:
        """Remove a member immediately."""
        self.changes.append(wanted)
        self.members = tuple(member for member in self.members if member.id != wanted.node)

    def poll(self) -> None:
        """Run one autopilot pass."""
        asyncio.run(self.autopilot.poll())

    def alive(self) -> dict[str, bool]:
        """Return each server's recorded liveness."""
        return {
            server.name: server.alive
            for server in self.reader.tables(catalog_rows.read_servers)[0].servers
        }

    def configure(self, **fields: Any) -> None:
        """Set the autopilot's configuration."""
        asyncio.run(self.propose([codec.encode(SetAutopilot(AutopilotConfiguration(**fields)))]))


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Three healthy voters."""
    made = Cluster(tmp_path, 3)
    yield made
    made.reader.close()
    made.machine.close()


def test_autopilot_records_members_only_when_they_change(cluster: Cluster) -> None:
    """The first pass also records the default configuration."""
    cluster.poll()
    assert cluster.alive() == {"n1": True, "n2": True, "n3": True}
    assert cluster.reader.tables(catalog_rows.read_autopilot)[0].configuration == DEFAULT
    assert cluster.entries == 2
    cluster.poll()
    cluster.silent_ms["i3"] = FAILED_AFTER_MS - TICK_MS
    cluster.poll()
    assert cluster.entries == 2
    cluster.silent_ms["i3"] = FAILED_AFTER_MS
    cluster.poll()
    cluster.poll()
    assert cluster.alive() == {"n1": True, "n2": True, "n3": False}
    assert cluster.entries == 3
    cluster.silent_ms["i3"] = 0
    cluster.poll()
    assert cluster.alive()["n3"]


@pytest.mark.parametrize("error", [NotLeader(), RuntimeError("nobody thought of this")])
async def test_autopilot_continues_after_a_failed_pass(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    """Only the leader runs passes."""
    monkeypatch.setattr("service.features.catalog.tasks.POLL_SECONDS", 0)
    passes = [error, error]
    status = cluster.status
    leading = iter([False, False])
    monkeypatch.setattr(Cluster, "leads", property(lambda _: next(leading, True)), raising=False)

    def fail_first() -> Status:
        if passes:
            raise passes.pop()
        return status()

    monkeypatch.setattr(cluster, "status", fail_first)
    register(cluster.context)
    caring = asyncio.create_task(cluster.registered.tasks[0]())
    while not cluster.alive():  # noqa: ASYNC110 - there is no event to await
        await asyncio.sleep(0)
    caring.cancel()
    assert (cluster.alive(), passes) == ({"n1": True, "n2": True, "n3": True}, [])


def test_new_leader_keeps_a_failed_member_marked_as_failed(cluster: Cluster) -> None:
    """A new leader measures silence from its election, so a dead follower can look alive."""
    cluster.silent_ms["i3"] = FAILED_AFTER_MS
    cluster.poll()
    cluster.heard = set()
    cluster.silent_ms["i3"] = 0
    cluster.poll()
    assert cluster.alive() == {"n1": True, "n2": True, "n3": False}
    cluster.heard = {"i3"}
    cluster.poll()
    assert cluster.alive()["n3"]


def test_autopilot_removes_no_server_by_default(cluster: Cluster) -> None:
    """Cleanup is opt-in because a removed server can only rejoin with an empty state."""
    cluster.silent_ms["i3"] = 100 * DEAD_AFTER_MS
    cluster.poll()
    cluster.poll()
    assert cluster.changes == []


def test_dead_server_is_removed(cluster: Cluster) -> None:
    """With cleanup enabled, both the member and its record are removed."""
    cluster.configure(cleanup_dead_servers=True)
    cluster.silent_ms["i3"] = DEAD_AFTER_MS - TICK_MS
    cluster.poll()
    assert cluster.changes == []
    cluster.silent_ms["i3"] = DEAD_AFTER_MS
    cluster.poll()
    assert cluster.changes == [Remove("i3")]
    cluster.poll()
    assert set(cluster.alive()) == {"n1", "n2"}
    cluster.silent_ms["i2"] = DEAD_AFTER_MS
    cluster.poll()
    assert cluster.changes == [Remove("i3")]  # one of two is not a minority


def test_cleanup_keeps_min_quorum_voters(cluster: Cluster) -> None:
    cluster.configure(cleanup_dead_servers=True, min_quorum=3)
    cluster.silent_ms["i3"] = DEAD_AFTER_MS
    cluster.poll()
    assert cluster.changes == []


def test_cleanup_never_removes_a_quorum() -> None:
    """Only a minority is removed, so the live servers form a quorum before and after."""
    for voters in range(1, 12):
        for dead in range(voters + 1):
            for minimum in range(6):
                gone = removable(voters, dead, minimum)
                assert 0 <= gone <= dead
                if gone:
                    assert voters - gone >= max(1, minimum)
                    assert 2 * (voters - dead) > voters
                    assert 2 * (voters - dead) > voters - gone
    assert (removable(3, 1, 0), removable(5, 2, 0), removable(5, 2, 4), removable(2, 1, 0)) == (
        1,
        2,
        1,
        0,
    )


def test_slow_or_lagging_server_is_unhealthy(cluster: Cluster) -> None:
    """A failed server has no last contact. The stable-since time only moves when health changes."""
    told = cluster.autopilot.health()
    assert (
        told["healthy"],
        told["failure_tolerance"],
        [server["leader"] for server in told["servers"]],
    ) == (True, 1, [True, False, False])
    since = told["servers"][2]["stable_since_ms"]
    assert cluster.autopilot.health()["servers"][2]["stable_since_ms"] == since > 0
    cluster.silent_ms["i3"] = ELECTION_MS + TICK_MS
    told = cluster.autopilot.health()
    assert (told["healthy"], told["failure_tolerance"], told["servers"][2]["last_contact_ms"]) == (
        False,
        0,
        ELECTION_MS + TICK_MS,
    )
    cluster.silent_ms["i3"] = FAILED_AFTER_MS
    assert cluster.autopilot.health()["servers"][2]["last_contact_ms"] is None
    cluster.silent_ms["i3"] = 0
    cluster.configure(last_contact_threshold_ns=10**9, max_trailing_logs=0)
    cluster.heard = {"i3"}
    assert [server["healthy"] for server in cluster.autopilot.health()["servers"]] == [
        True,
        False,
        True,
    ]


async def test_an_outvoted_server_is_unhealthy(cluster: Cluster) -> None:
    """A silent server isn't asked, since waiting for it would delay the response."""
    asked = []

    async def is_outvoted(member: Member) -> bool:
        asked.append(member.name)
        return member.name == "n2"

    cluster.context.node.is_outvoted = is_outvoted
    cluster.silent_ms["i3"] = 2 * ELECTION_MS
    await cluster.autopilot.find_outvoted()
    servers = cluster.autopilot.health()["servers"]
    assert [server["healthy"] for server in servers] == [True, False, False]
    assert asked == ["n1", "n2"]
