"""A node is outvoted only if its state is wrong, and it then keeps that state to itself."""

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from raft.errors import RaftError
from raft.testing.servers import until
from raft.transport.http import HttpTransport
from service.agent.integrity import outvoting
from service.agent.integrity.outvoting import GuardedTransport, trusted_digest
from service.domain.codec import encode
from service.domain.commands import CheckState, Command, KvPut
from service.ipc.condition import Condition
from tests.support.agent.agent_cluster import SECONDS, AgentCluster, Node, wait_until_settled

CORRECT = "correct"


@dataclass
class Replica:
    """A model of a member. ``source`` is its snapshot index, or None once it's outvoted."""

    voter: bool
    state: str = CORRECT
    source: int | None = 0

    def answer(self, *, is_up: bool) -> dict[str, Any]:
        """Return its entry in the response to a comparison."""
        sha256, source = (self.state, self.source) if is_up else ("", None)
        return {"voter": self.voter, "sha256": sha256, "snapshot_index": source}


@pytest.mark.parametrize("seed", range(20))
def test_exactly_the_wrong_nodes_are_outvoted(seed: int) -> None:
    """Corruption strikes nodes independently, spreads in snapshots, and can reach a majority.

    As long as one member is correct, no wrong digest is trusted. If most voters, and at least two,
    respond with a correct state that they didn't copy, the correct digest is always trusted.
    """
    random = Random(seed)
    corruptions = map(str, count())
    seen = Counter[str]()
    for _ in range(40):
        voters = random.randint(1, 7)
        replicas = [Replica(number < voters) for number in range(voters + random.randint(0, 2))]
        for index in range(1, 30):
            target, source = random.choice(replicas), random.choice(replicas)
            if (event := random.random()) < 0.1:
                target.state = next(corruptions)
            elif event < 0.5 and source is not target and source.source is not None:
                target.state, target.source = source.state, index
            if all(replica.state != CORRECT for replica in replicas):
                break
            answers = [replica.answer(is_up=random.random() < 0.85) for replica in replicas]
            trusted = trusted_digest(answers)
            witness = {"voter": True, "sha256": CORRECT, "snapshot_index": 0}
            has_proof = answers.count(witness) >= max(voters // 2 + 1, 2)
            is_unanimous = len(answers) > 1 and all(it["sha256"] == CORRECT for it in answers)
            assert trusted == (CORRECT if has_proof or is_unanimous else ""), (seed, answers)
            wrong = Counter(replica.state for replica in replicas if replica.state != CORRECT)
            seen["wrong majority"] += 2 * max(wrong.values(), default=0) > len(replicas) > 2
            for replica in replicas:
                if trusted and random.random() < 0.7:  # the others miss this comparison
                    replica.source = 0 if replica.state == trusted else None
                    seen["outvoted"] += replica.source is None
    assert seen["outvoted"]
    assert seen["wrong majority"]


def test_outvoted_node_sends_no_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    """That includes one that it stored before the verdict."""
    monkeypatch.setattr(HttpTransport, "send_snapshot", send := AsyncMock())
    transport = GuardedTransport.__new__(GuardedTransport)
    transport.machine = Mock(store=SimpleNamespace(is_outvoted=True))
    with pytest.raises(OSError, match="outvoted"):
        asyncio.run(transport.send_snapshot(Mock(), Mock()))
    send.assert_not_called()
    transport.machine = Mock(store=SimpleNamespace(is_outvoted=False))
    asyncio.run(transport.send_snapshot(Mock(), Mock()))
    send.assert_called_once()


def is_outvoted(node: Node) -> bool:
    assert node.context is not None
    return node.context.conditions.current[0] is Condition.DIFFERENT


async def propose(node: Node, command: Command) -> None:
    """Apply a command, retrying if an election interrupts it."""
    async with asyncio.timeout(SECONDS):
        while True:
            with suppress(RaftError):
                await node.server.propose([encode(command)])
                return
            await asyncio.sleep(0.05)


async def set_value(node: Node, value: bytes) -> None:
    """Change the node's only key without going through the log."""
    await node.catch_up()
    assert node.context is not None
    store = node.context.machine.store
    with store._apply_lock:
        store._connection.execute("UPDATE kv SET value = ?", (value,))


@pytest.mark.gate
def test_outvoted_leader_steps_down_until_it_matches_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The verdict survives a restart. The node sends no snapshots, but counts toward the quorum."""
    monkeypatch.setattr(outvoting, "POLL_SECONDS", 0.05)

    async def run() -> None:
        cluster = AgentCluster(tmp_path)
        try:
            nodes = await cluster.form("n1", "n2", "n3")
            wrong, correct, spare = sorted(nodes, key=lambda node: not node.server.leads)
            await propose(wrong, KvPut(b"limit", b"1000"))
            await set_value(wrong, b"9000")
            await propose(correct, CheckState())
            await until(lambda: is_outvoted(wrong), "it's outvoted")
            await until(lambda: correct.server.leads or spare.server.leads, "it steps down")
            await wrong.stop()
            wrong = cluster.start(wrong.flags)
            await until(lambda: wrong.context is not None, "it restarts")
            assert is_outvoted(wrong)
            await until(lambda: wrong.context and wrong.context.running, "Raft is running")
            with pytest.raises(OSError, match="outvoted"):
                await wrong.server._ports.transport.send_snapshot(Mock(), Mock())
            await spare.stop()
            await until(lambda: correct.server.leads, "it votes")
            await correct.catch_up()
            spare = await wait_until_settled(cluster.start(spare.flags))
            await set_value(wrong, b"1000")
            await propose(correct, CheckState())
            await wait_until_settled(wrong)
            assert not any(map(is_outvoted, (correct, spare)))
        finally:
            for node in cluster.nodes:
                await node.stop()

    asyncio.run(run())
