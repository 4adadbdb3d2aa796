"""No background task can fail unnoticed."""

import asyncio

import pytest

from raft.errors import NodeStopped
from raft.testing.servers import until
from service.agent.background import BackgroundTasks
from service.agent.report import create_report
from service.features.ui.status_poller import node_status
from tests.support.agent.agent_cluster import AgentCluster


async def crash(*_: object, **_options: object) -> None:
    """Stand in for a task with a bug."""
    raise ValueError("hunter2")


@pytest.mark.parametrize(
    ("error", "is_failure"),
    [
        (ValueError(), True),
        (asyncio.CancelledError(), True),
        (NodeStopped("stopped"), False),
        (None, False),
    ],
)
async def test_failure_is_reported_until_the_task_starts_again(
    error: BaseException | None, is_failure: bool
) -> None:
    """Finishing, stopping along with Raft, and being canceled on purpose aren't failures."""

    async def work() -> None:
        if error:
            raise error

    tasks = BackgroundTasks()
    await asyncio.wait((tasks.start(work()),))
    assert bool(tasks.warnings) == is_failure
    restarted = tasks.start(work())
    restarted.cancel()
    await asyncio.wait((restarted,))
    assert tasks.warnings == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "task",
    [
        "service.agent.certificates.Certificates.watch",
        "service.agent.tasks.tombstones.run",
        "service.features.history.erasing.run",
        "service.features.ui.status_poller.StatusPoller.run_journal",
    ],
)
async def test_node_reports_a_failed_task_and_stays_ready(
    cluster: AgentCluster, task: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This holds for agent and feature tasks, whether or not they depend on Raft."""
    monkeypatch.setattr(task, crash)
    [node] = await cluster.form("a")
    report = create_report(node.context, {})
    [warning] = report["warnings"]
    assert "test_background.crash failed" in warning
    assert "hunter2" not in warning
    assert report["numbers"]["background_tasks_failed"] == 1
    assert node_status(node.context, "").task_warnings == [warning]


@pytest.mark.slow
async def test_failed_removal_check_is_not_a_clean_exit(
    cluster: AgentCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A service manager might not restart a node that exits with 0."""
    monkeypatch.setattr("service.agent.raft_lifecycle.until_removed", crash)
    node = cluster.start(cluster.certificate("a"), name="a")
    await until(node.task.done, "the agent exits")
    assert node.task.result() == 1
