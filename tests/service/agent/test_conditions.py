"""The node condition, and how a node knows across restarts whether it has caught up."""

import asyncio
import shutil
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from raft.errors import RaftError
from raft.testing.servers import until
from service.agent.conditions import Conditions
from service.agent.integrity.catch_up import CatchUp
from service.api.monitoring.metrics import exposition
from service.domain.codec import encode
from service.domain.commands import KvPut
from service.ipc.condition import Condition
from service.ipc.report import NodeReport
from service.store.reader import Reader
from tests.support.agent.agent_cluster import AgentCluster, wait_until_settled


def state_at(index: int) -> Any:
    """Return a stub state with the given applied index."""
    return SimpleNamespace(applied_index=index, is_blank=index == 0)


def test_resolving_one_condition_reveals_the_next() -> None:
    """A more severe condition doesn't clear the fact that the node is missing data."""
    conditions = Conditions()
    conditions.report(Condition.DISK_FULL, "full")
    conditions.report(Condition.CATCHING_UP, "empty")
    assert (conditions.current, conditions.is_missing_data) == ((Condition.DISK_FULL, "full"), True)
    conditions.clear(Condition.DISK_FULL)
    assert conditions.current == (Condition.CATCHING_UP, "empty")


def test_every_condition_has_a_metric_and_a_runbook() -> None:
    """The alert links to the runbook."""
    runbook = (Path(__file__).parents[3] / "docs/operations/monitoring.md").read_text()
    for condition in Condition:
        metrics = exposition([], {}, NodeReport(condition=condition)).decode()
        assert f'kvorum_node_condition{{condition="{condition}"}} 1.0' in metrics
        assert f"`{condition}`" in runbook


def test_restart_during_catch_up_keeps_waiting(tmp_path: Path) -> None:
    """Having applied some entries isn't enough."""
    assert CatchUp(tmp_path, state_at(0), 0).reason()
    assert CatchUp(tmp_path, state_at(50), 50).reason()


def test_upgraded_node_counts_as_caught_up(tmp_path: Path) -> None:
    """Release 1.3 didn't record its catch-up."""
    assert not CatchUp(tmp_path, state_at(50), 50).reason()


@pytest.mark.parametrize(
    ("applied", "commit", "replayed", "serves"),
    [
        pytest.param(50, 49, 50, True, id="restart"),
        pytest.param(20, 49, 20, False, id="state set back by a power failure"),
        pytest.param(0, 90, 60, False, id="rebuilding from its own log"),
        pytest.param(0, 90, 90, True, id="rebuilt from its own log"),
        pytest.param(0, 0, 90, False, id="log lost too"),
    ],
)
def test_serving_without_a_leader_after_catching_up(
    tmp_path: Path, applied: int, commit: int, replayed: int, serves: bool
) -> None:
    """The node first caught up at index 50."""
    CatchUp(tmp_path, state_at(0), 0)
    asyncio.run(CatchUp(tmp_path, state_at(50), 50).run(AsyncMock(), lambda: False))
    state = state_at(applied)
    restarted = CatchUp(tmp_path, state, commit)
    state.applied_index = replayed
    assert (not restarted.reason()) is serves


@pytest.mark.slow
async def test_new_member_catches_up_without_forwarding_and_remembers_it(
    cluster: AgentCluster,
) -> None:
    """After a restart, it has its data even though there's no quorum."""
    (a,) = await cluster.form("a")
    flags = {"name": "b", "join": a.address, "raft_forwarding": "false"}
    b = await wait_until_settled(cluster.start(cluster.certificate("b") | flags))
    await a.stop()
    await b.stop()
    b = cluster.start(b.flags)
    await until(lambda: not b.waits_for, "b serves stale reads")


@pytest.mark.slow
async def test_node_with_deleted_data_acknowledges_nothing_but_stays_readable(
    cluster: AgentCluster,
) -> None:
    """The reader has never run a transaction, like that of an idle worker."""
    (node,) = await cluster.form("a")
    data_dir = Path(node.flags["data_dir"])
    await node.server.propose([encode(KvPut(b"old", b"1"))])
    await node.catch_up()
    with closing(Reader(data_dir)) as reader:
        reader.reopen()
        shutil.rmtree(data_dir)
        with pytest.raises(RaftError):
            await node.server.propose([encode(KvPut(b"new", b"1"))])
        await until(lambda: "was deleted" in node.waits_for, "the node steps aside")
        assert not node.task.done()
        assert reader.keys(b"")[0] == [b"old"]
