"""After a command failed, the node checks its file, and the leader has all states compared."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from raft.errors import NotLeader
from service.agent.integrity import failed_commands as module
from service.agent.integrity.failed_commands import FailedCommands
from service.domain.results import CommandFailed, WriteResult, encode

Changes = Callable[["Node"], Coroutine[Any, Any, None]]


class Node:
    """A server, its peers and its disk, as far as failures concern them.

    :ivar verdicts: of the next comparisons, each asked for again until it is not ``computing``.
    """

    def __init__(self, *verdicts: str) -> None:
        self.leads = True
        self.failures = FailedCommands()
        self.verdicts = list(verdicts)
        self.proposed = 0
        self.suspected: list[str] = []

    async def propose(self, _commands: list[bytes]) -> tuple[bytes]:
        """See :class:`raft.runtime.server.RaftServer`."""
        self.proposed += 1
        if self.proposed == 1:
            raise NotLeader
        return (encode(WriteResult(ok=True, index=40)),)

    async def gather(self, index: int) -> dict[str, Any]:
        """See :class:`service.agent.integrity.state_comparison.StateComparison`."""
        assert index == 40
        nodes = [{"name": "n1", "sha256": "aa", "stage": "done"}]
        nodes += [{"name": "n2", "sha256": "", "stage": "missed"}]
        return {"verdict": self.verdicts.pop(0), "nodes": nodes}

    def run(self, changes: Changes) -> None:
        """Look after failures while something happens."""

        async def scenario() -> None:
            server: Any = self
            looking = asyncio.create_task(
                self.failures.run(server, self.gather, self.suspected.append)
            )
            try:
                async with asyncio.timeout(20):
                    await changes(self)
            finally:
                looking.cancel()

        asyncio.run(scenario())


async def until(condition: Callable[[], Any]) -> None:
    """Wait until something is true."""
    while not condition():  # noqa: ASYNC110 - what is waited for has no event
        await asyncio.sleep(0.001)


@pytest.fixture(autouse=True)
def _brisk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "POLL_SECONDS", 0.001)
    monkeypatch.setattr(module, "BETWEEN_SECONDS", 0.001)


@pytest.mark.parametrize(
    ("verdict", "differences", "text"),
    [
        ("equal", 0, "all nodes still have the same state at index 40"),
        ("different", 1, "the nodes now have different states at index 40: n1: aa, n2: missed"),
        ("incomplete", 0, "not all states could be compared at index 40: n1: aa, n2: missed"),
    ],
)
def test_leader_compares_all_states_after_a_failed_command(
    caplog: pytest.LogCaptureFixture, verdict: str, differences: int, text: str
) -> None:
    """It tries until it has an answer, and logs and counts it; each failure is looked at once."""
    caplog.set_level("INFO")

    async def changes(node: Node) -> None:
        node.failures.record(CommandFailed(7, "taken"))
        await until(lambda: text in caplog.text)

    node = Node("computing", verdict)
    node.run(changes)
    assert node.suspected == ["the command at index 7 failed"]
    assert "the command at index 7 failed and changed nothing: taken" in caplog.text
    assert node.failures.numbers == {
        "commands_failed_total": 1.0,
        "commands_failed_last_index": 7.0,
        "state_differences_total": differences,
    }


def test_follower_defers_the_state_comparison_until_it_becomes_leader() -> None:
    """It looks at its own file only; a new leader does what the one before it may not have done."""

    async def changes(node: Node) -> None:
        node.leads = False
        node.failures.record(CommandFailed(7, "taken"))
        await until(lambda: node.suspected)
        node.failures.record(CommandFailed(8, "taken"))
        await until(lambda: len(node.suspected) == 2)
        assert node.proposed == 0
        node.leads = True
        await until(lambda: not node.verdicts)

    Node("equal").run(changes)
