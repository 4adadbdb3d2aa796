"""The agent's status report, as decoded by web workers."""

import asyncio
import time
from importlib.metadata import version
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock

import msgspec
import pytest

from raft.config import RaftConfig
from raft.core.model import Boundary, Configuration, HardState, Member
from raft.core.roles import Role
from raft.core.status import PeerStatus, Status
from raft.runtime.server import Ports, RaftServer
from raft.storage.memory import MemoryLog, MemorySnapshots
from raft.transport.memory import MemoryNetwork, MemoryTransport
from raft.transport.resolver import Resolver
from service.agent.certificates import Certificates
from service.agent.machine import ObservedMachine
from service.agent.membership.bootstrap import Bootstrap
from service.agent.membership.identity import Cluster, FormedMember, Identity
from service.agent.node_context import NodeContext
from service.agent.report import create_report
from service.domain.codec import encode, stamp
from service.domain.commands import KvPut
from service.features.ui.model import UpdateRequest, now_ms
from service.features.ui.overview import Overview
from service.features.ui.status_poller import StatusPoller, node_status
from service.ipc import protocol, report
from service.ipc.condition import Condition
from service.settings import load
from tests.support.state_node import open_machine

ME = Identity(1, "n1", "i1")
CONFIGURATION = Configuration(
    voters=(Member("i1", "n1", "h1:8300"), Member("i2", "n2", "h2:8300")),
    learners=(Member("i3", "n3", "h3:8300"),),
)

LEADING = Status(
    node_id="i1",
    role=Role.LEADER,
    term=3,
    vote="i1",
    leader="i1",
    first_index=5,
    last_index=20,
    last_term=3,
    durable_index=19,
    commit_index=18,
    applied_index=17,
    boundary_index=4,
    boundary_term=2,
    log_bytes=1_000,
    uncommitted_bytes=50,
    configuration=CONFIGURATION,
    configuration_index=0,
    transfer_target=None,
    peers=(
        PeerStatus("i2", 15, 16, "replicate", 2, 100, 7),
        PeerStatus("i3", 0, 1, "snapshot", 0, 0, 9),
    ),
)
"""The status of a leader with one up-to-date peer and one that's receiving a snapshot."""


def context(directory: Path, *, cluster: Cluster | None = None) -> NodeContext:
    """The context of a node with an empty state."""

    async def call(*_: Any) -> tuple[int, bytes]:
        raise ConnectionRefusedError

    return NodeContext(
        ME,
        ObservedMachine(open_machine(directory), directory),
        Bootstrap(ME, [], cluster, call),
        Certificates(load({})),
        tick_ms=20,
        resolver=Resolver(),
    )


def received(made: NodeContext) -> report.NodeReport:
    """Return the report after encoding and decoding it."""
    frame = protocol.frame(protocol.Status(1, create_report(made, {})))
    message = protocol.from_agent.decode(frame[protocol.HEADER_BYTES :])
    assert isinstance(message, protocol.Status)
    made.machine.store.close()
    return report.read(message.fields)


def test_report_has_no_role_before_the_cluster_forms(tmp_path: Path) -> None:
    told = received(context(tmp_path))
    assert (told.name, told.id, told.cluster_id, told.version) == (
        "n1",
        "i1",
        "",
        version("kvorum-server"),
    )
    assert (told.role, told.members, told.peers, told.leader) == ("", [], [], None)
    assert told.generation == 1
    assert 0 <= told.uptime_seconds < 60


def test_leader_reports_indexes_members_and_peer_progress(tmp_path: Path) -> None:
    made = context(tmp_path, cluster=Cluster("c1", [FormedMember("n1", "i1", "h1:8300")]))
    made.server = SimpleNamespace(  # type: ignore[assignment]  # partial fake
        status=lambda: LEADING,
        holds_lease=True,
        postponed_count=0,
        disk_statistics=SimpleNamespace(writes=6, entries=16, seconds=0.5, slowest=0.1),
        driver=SimpleNamespace(
            requests=SimpleNamespace(lease_reads=7),
            proposals=SimpleNamespace(waiting=4),
            reads=SimpleNamespace(waiting=5),
        ),
    )
    told = received(made)
    assert (told.cluster_id, told.role, told.term, told.vote, told.commit) == (
        "c1",
        "leader",
        3,
        "i1",
        18,
    )
    assert (
        told.first_index,
        told.last_index,
        told.last_term,
        told.snapshot_index,
        told.snapshot_term,
    ) == (5, 20, 3, 4, 2)
    assert told.applied == 0, "what the state holds, not what the core handed out"
    assert (
        told.leader
        == told.members[0]
        == report.MemberReport("n1", "i1", "h1:8300", voter=True, leader=True)
    )
    assert [(member.name, member.voter, member.leader) for member in told.members] == [
        ("n1", True, True),
        ("n2", True, False),
        ("n3", False, False),
    ]
    assert told.peers[0] == report.PeerReport(
        "i2", "n2", "h2:8300", True, 15, 16, "replicate", 2, 140
    )
    assert (told.peers[1].name, told.peers[1].voter, told.peers[1].last_contact_ms) == (
        "n3",
        False,
        180,
    )
    assert told.numbers["raft_durable_index"] == 19.0
    assert (
        told.lease,
        told.numbers["raft_lease_held"],
        told.numbers["raft_lease_reads_total"],
    ) == (True, 1.0, 7.0)
    assert (told.numbers["waiting_proposals"], told.numbers["waiting_reads"]) == (4.0, 5.0)


@pytest.mark.timeout(60)
def test_report_is_filled_from_a_real_raft_server(tmp_path: Path) -> None:

    async def scenario() -> report.NodeReport:
        member = FormedMember("n1", "i1", "h1:8300")
        made = context(tmp_path, cluster=Cluster("c1", [member]))
        log = MemoryLog()
        log.reset(Boundary(0, 0, Cluster("c1", [member]).configuration()), HardState())
        transport = MemoryTransport(MemoryNetwork(), "i1", "h1:8300")
        ports = Ports(
            log_store=log,
            stable_store=log,
            snapshot_store=MemorySnapshots(),
            transport=transport,
            machine=made.machine,
        )
        server = RaftServer(
            node_id="i1",
            config=RaftConfig(tick_ms=5, heartbeat_ms=10, election_timeout_ms=50),
            ports=ports,
        )
        await server.start()
        made.server = server
        try:
            while not server.leads:  # noqa: ASYNC110 - there is no event to await
                await asyncio.sleep(0.005)
            await server.propose([stamp(encode(KvPut(b"a", b"1")), 1)])
            return received(made)
        finally:
            await server.stop()

    told = asyncio.run(asyncio.wait_for(scenario(), 30))
    assert (told.role, told.vote, told.leader and told.leader.name) == ("leader", "i1", "n1")
    assert told.applied == told.commit == told.last_index == 2
    assert told.numbers["raft_disk_entries_total"] >= 2


def test_reports_of_older_and_newer_agents_are_decoded() -> None:
    """Missing fields get their defaults, and unknown fields are ignored."""
    assert report.read({}) == report.NodeReport()
    assert report.read({"name": "n1", "surprise": [1]}).name == "n1"
    assert set(msgspec.to_builtins(report.NodeReport())) >= {"peers", "members", "numbers"}


def test_warnings_about_certificates_are_reported(tmp_path: Path) -> None:
    found = context(tmp_path)
    found.certificates.warnings = ["it expires; renew it"]
    assert create_report(found, {})["warnings"] == ["it expires; renew it"]
    assert node_status(found, "http://n1").certificate_warnings == ["it expires; renew it"]
    found.machine.store.close()


@pytest.mark.parametrize(
    ("state_seconds", "leader_seconds", "is_behind"),
    [(600, 600, True), (-600, 600, False), (600, -600, False)],
)
def test_a_follower_with_an_old_state_is_not_ready_unless_its_leader_is_new(
    tmp_path: Path, state_seconds: int, leader_seconds: int, *, is_behind: bool
) -> None:
    """A node that's receiving a snapshot has a leader and no other problem, but can't serve."""
    node = context(tmp_path, cluster=Cluster("c1", []))
    node.server = MagicMock(leads=False, silence_seconds=0.0, status=lambda: LEADING)
    node.leader_since_ms = now_ms() - leader_seconds * 1000
    node.staleness.current_at = time.clock_gettime(time.CLOCK_BOOTTIME) - state_seconds
    assert ("behind the leader" in node_status(node, "http://n1").waits_for) is is_behind
    node.machine.store.close()


@pytest.mark.parametrize(
    ("cluster", "condition", "summary"),
    [
        (Cluster("c1", []), Condition.DISK_FULL, "n1 is paused and can't check the other nodes."),
        (Cluster("c1", []), Condition.REMOVED, "n1 isn't part of a cluster."),
        (None, Condition.JOINING, "n1 isn't part of a cluster."),
    ],
)
def test_a_paused_node_is_still_part_of_its_cluster(
    tmp_path: Path, cluster: Cluster | None, condition: Condition, summary: str
) -> None:
    node = context(tmp_path, cluster=cluster)
    node.conditions.report(condition, "the reason")
    update = asyncio.run(StatusPoller(node, "http://n1").get_update(UpdateRequest(0, 1)))
    assert update.survey
    assert Overview(update.survey, load({"KVORUM_NAME": "n1"})).document()["summary"] == summary
    node.machine.store.close()
