"""The age that ``?max_stale`` checks keeps growing while a node is behind, whatever the cause."""

import threading
import time
from types import SimpleNamespace
from typing import Any

import pytest

from raft.testing.servers import until
from service.agent.staleness import Staleness
from service.api.reads.consistency import evaluate
from service.domain.codec import encode
from service.domain.commands import KvPut
from tests.support.agent.agent_cluster import AgentCluster


def test_node_that_makes_slow_progress_is_as_old_as_what_it_has_applied() -> None:
    staleness = Staleness()
    for second in range(1, 11):
        staleness.record_contact(10 * second, at=second)
        staleness.record_applied(3 * second)
    assert staleness.current_at == 3


def test_discarded_entries_are_not_awaited() -> None:
    staleness = Staleness()
    staleness.record_contact(100, at=1)
    staleness.record_contact(50, at=2)
    staleness.record_applied(50)
    assert staleness.current_at == 2


def test_limit_also_applies_to_the_leader() -> None:
    contact_at = time.clock_gettime(time.CLOCK_BOOTTIME) - 12
    state = SimpleNamespace(leading=True, leader_known=True, contact=contact_at)
    backend: Any = SimpleNamespace(node_state=state)
    params: Any = SimpleNamespace(stale=True, available=False, consistent=False, max_stale_ms=2000)
    is_confirmed, _ = evaluate(backend, params, lambda freshness: freshness.fresh)
    assert is_confirmed


@pytest.mark.slow
@pytest.mark.parametrize("thread", ["disk", "applier"])
async def test_heartbeats_do_not_refresh_a_follower_with_hung_storage(
    cluster: AgentCluster, thread: str
) -> None:
    nodes = await cluster.form("a", "b", "c")
    follower, _, leader = sorted(nodes, key=lambda node: node.server.leads)
    driver = follower.server.driver
    resumed = threading.Event()
    getattr(driver, thread).call(resumed.wait, lambda *_: None)
    try:
        await leader.server.propose([encode(KvPut(b"key", b"new"))])
        index = leader.server.status().commit_index
        await until(lambda: driver.node.last_index >= index, "the entry arrives")
        written_at = time.clock_gettime(time.CLOCK_BOOTTIME)

        def heard_at() -> float:
            return time.clock_gettime(time.CLOCK_BOOTTIME) - follower.server.silence_seconds

        await until(lambda: heard_at() > written_at + 0.2, "later heartbeats arrive")
        assert follower.requests._state().contact <= written_at
    finally:
        resumed.set()
    await until(lambda: follower.requests._state().contact > written_at, "it catches up")
