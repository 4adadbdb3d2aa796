"""New clusters start at the current level, and nodes never replay entries below the baseline."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
import pytest

from kvorum.addresses import Address
from raft.storage.snapshots import FileSnapshots
from raft.storage.sqlite import SqliteLog
from raft.testing.servers import until
from service.agent.integrity.catch_up import CatchUp
from service.agent.membership import bootstrap
from service.agent.membership.identity import Identity
from service.agent.raft_lifecycle import RaftLifecycle, RunResult
from service.agent.tasks import feature_level, old_log
from service.agent.tasks.feature_level import FeatureLevels
from service.domain.codec import decode, encode
from service.domain.commands import KvPut, RaiseLevel
from service.domain.history import Purge
from service.domain.levels import BASELINE, FEATURE_LEVEL, WRITABLE_LEVEL
from service.errors import FormationFailed
from service.settings.addresses import Member
from service.store import baseline, file_format
from service.store.disk import files
from tests.support.agent.agent_cluster import (
    AgentCluster,
    Node,
    free_address,
    wait_until_settled,
)

pytestmark = pytest.mark.slow

PUT = encode(KvPut(b"key", b"value"))


@contextmanager
def writing_an_old_log() -> Iterator[None]:
    """Make new clusters begin their log with an ordinary command, as 1.3 can."""
    precede = FeatureLevels.precede

    def put_first(levels: FeatureLevels, _commands: object) -> list[bytes]:
        first = precede(levels, [])
        return [PUT, *first] if first else []

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(FeatureLevels, "precede", put_first)
        patch.setattr(baseline, "check_first_command", lambda *_: None)
        yield


async def lose_state(cluster: AgentCluster, node: Node) -> Node:
    """Restart a node with its log but without a usable state."""
    await node.stop()
    corrupt_current(Path(node.flags["data_dir"]))
    return cluster.start(node.flags)


def corrupt_current(data_dir: Path) -> None:
    """Overwrite the file that names the current state."""
    (data_dir / files.CURRENT).write_text("garbage")


@pytest.mark.parametrize("level", [WRITABLE_LEVEL, FEATURE_LEVEL])
async def test_first_command_sets_the_level_of_the_founders(
    cluster: AgentCluster, monkeypatch: pytest.MonkeyPatch, level: int
) -> None:
    """The leader doesn't need another response from them, so a paused founder has no effect."""

    async def no_response(*_: object) -> list[None]:
        return [None]

    monkeypatch.setattr(feature_level, "fetch_hellos", no_response)
    monkeypatch.setattr(bootstrap, "FEATURE_LEVEL", level)
    for node in await cluster.form("a", "b"):
        first = feature_level._first_command(node.context.levels._stored_entries())
        assert decode(first.data)[1] == RaiseLevel(level)
        assert node.context.machine.store.level == level


@pytest.mark.parametrize("keeps_log", [False, True])
async def test_node_without_a_state_waits_until_the_old_log_is_compacted(
    cluster: AgentCluster, keeps_log: bool
) -> None:
    """It neither votes nor serves reads until a purge, and then recovers without a restart."""
    with writing_an_old_log():
        nodes = await cluster.form("a", "b", "c")
    lost, _, other = sorted(nodes, key=lambda node: node.server.leads)
    node = await (lose_state(cluster, lost) if keeps_log else cluster.wipe(lost))
    await until(lambda: "catch up automatically" in node.waits_for, "the entries are declined")
    assert node.context.conditions.is_missing_data
    assert node.context.machine.store.is_blank
    assert node.server.node_id not in other.server.status().configuration.voter_ids

    await other.server.propose([encode(Purge(b"no-such-key", tree=False))])
    await wait_until_settled(node)
    assert not node.context.conditions.is_missing_data
    assert node.context.machine.store.digest().keys == 1


async def test_upgraded_node_compacts_its_old_log(cluster: AgentCluster) -> None:
    """An empty node can then join without any help from the operator."""
    with writing_an_old_log():
        [node] = await cluster.form("a")
    await node.stop()
    node = await wait_until_settled(cluster.start(node.flags))
    joined = await cluster.join("b", node)
    assert joined.context.machine.store.digest().keys == 1


@pytest.mark.parametrize("level", [BASELINE - 1, BASELINE])
async def test_current_log_is_only_compacted_to_discard_an_old_snapshot(
    cluster: AgentCluster, tmp_path: Path, level: int
) -> None:
    """A leader would otherwise keep sending its stored snapshot, which empty nodes reject."""
    [node] = await cluster.form("a")
    snapshots = FileSnapshots(tmp_path)
    sink = snapshots.create(node.server.driver.node.boundary_at(1))
    sink.write(file_format.HEADER.pack(file_format.format_of(level), file_format.APPLICATION_ID))
    sink.commit()
    await old_log.compact(node.server, node.context.machine.store, snapshots)
    assert (node.server.status().first_index > 1) == (level < BASELINE)


async def test_single_node_keeps_its_old_log_for_the_previous_release(
    cluster: AgentCluster,
) -> None:
    """It stays up to explain the problem. Release 1.3 rejects the blank state that it leaves."""
    with writing_an_old_log():
        [node] = await cluster.form("a")
    node = await lose_state(cluster, node)
    await until(lambda: "not repaired" in node.waits_for, "the repair is refused")
    assert "delete CURRENT and state-* from its data directory" in node.waits_for
    assert "start it once with kvorum 1.3" in node.waits_for
    assert node.context.conditions.is_missing_data
    await node.stop()
    assert node.task.result() == 0


def test_founders_must_support_the_writable_level() -> None:
    """With an older founder, the cluster would refuse writes."""
    initial = ["a=a:8300", "b=b:8300"]

    async def call(*_: object) -> tuple[int, bytes]:
        hello = bootstrap.Hello(bootstrap.VERSION, "b", "id-b", initial, None, WRITABLE_LEVEL - 1)
        return 200, msgspec.json.encode(hello)

    members = [Member(name, Address(name, 8300)) for name in "ab"]
    with pytest.raises(FormationFailed, match="with b: every member must support feature level"):
        asyncio.run(bootstrap.Bootstrap(Identity(1, "a", "id-a"), members, None, call).find())


async def test_invited_founder_is_accepted_after_a_pause(
    cluster: AgentCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The others start the cluster before it can record its secret."""
    resumed = asyncio.Event()
    start_raft = RaftLifecycle.run

    async def start_c_late(
        lifecycle: RaftLifecycle, store: SqliteLog, catch_up: CatchUp
    ) -> RunResult:
        if lifecycle._settings.name == "c":
            await lifecycle._http.stop()
            await resumed.wait()
            await lifecycle._http.start()
        return await start_raft(lifecycle, store, catch_up)

    monkeypatch.setattr(RaftLifecycle, "run", start_c_late)
    addresses = {name: free_address() for name in "abc"}
    initial = ",".join(f"{name}=https://{address}" for name, address in addresses.items())
    a, b, c = (
        cluster.start(
            cluster.unpack(cluster.invite(name, addresses["a"])),
            join="",
            initial_cluster=initial,
            peer_bind=address,
            peer_advertise=address,
        )
        for name, address in addresses.items()
    )
    try:
        await wait_until_settled(a)
        await wait_until_settled(b)
    finally:
        resumed.set()
    await wait_until_settled(c)
