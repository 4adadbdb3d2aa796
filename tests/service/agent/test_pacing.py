"""Large commands are throttled to bound the agents' memory use."""

import asyncio

import pytest

from service.agent.writes import pacing
from service.ipc import protocol
from tests.support.agent.fake_workers import Node

MIB = 1024 * 1024
HALF = MIB // 2
LONG = bytes(HALF)


def sizes(node: Node) -> list[int]:
    """Return the size of each command proposed to Raft."""
    return [len(command) for commands, _ in node.server.proposed for command in commands]


@pytest.mark.parametrize("patience", [60.0, -1.0])
async def test_large_command_waits_while_too_many_bytes_of_earlier_commands_are_pending(
    patience: float,
) -> None:
    """Small commands skip the queue, and a large one is rejected if it waits too long."""
    with Node() as node:
        node.serve()
        node.ask(protocol.Propose([1], [LONG]))
        node.ask(protocol.Propose([2], [LONG]))
        node.requests._timeout_seconds = patience
        node.ask(protocol.Propose([3, 4], [LONG, b"a"]))
        assert sizes(node) == [HALF, HALF, 1]
        node.server.proposed[0][1]((b"1",))
        await asyncio.sleep(0)
        if patience > 0:
            assert sizes(node) == [HALF, HALF, 1, HALF]
        else:
            assert sizes(node) == [HALF, HALF, 1]
            assert (node.worker.sent[-1].ids, node.worker.sent[-1].kind) == ([3], "rejected")


async def test_large_commands_are_throttled_while_log_compaction_lags(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pacing, "BYTES_PER_SECOND", 1)
    with Node() as node:
        node.serve()
        node.server.node.log_bytes = 17 * MIB
        for number in range(3):
            node.ask(protocol.Propose([number], [LONG[:2000]]))
        assert sizes(node) == [2000]
        node.server.node.log_bytes = 4 * MIB
        async with asyncio.timeout(60):
            while len(sizes(node)) < 3:  # noqa: ASYNC110 - the server offers no event
                await asyncio.sleep(0.001)
