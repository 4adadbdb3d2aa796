"""Leadership moves only when applying has stopped and another voter can make progress."""

import time
from dataclasses import replace

import pytest

from raft.core.model import Member
from raft.testing.servers import FAST_CONFIG, Servers, until
from service.agent.integrity.stalls import LOG_STALLED, STATE_STALLED, StallMonitor

CONFIG = replace(FAST_CONFIG, disk_stall_ms=200)


def _monitor(servers: Servers, name: str, reasons: list[str]) -> StallMonitor:
    async def has_applied(member: Member, index: int) -> bool:
        return servers.machines[member.id].position[0] >= index

    return StallMonitor(servers[name], has_applied, reasons.append)


async def _block_apply(servers: Servers, leader: str, blocked: str) -> None:
    """Commit a write that the nodes in ``blocked`` can't finish applying."""
    for server in "abc":
        await servers[server].barrier()
    for name in blocked:
        servers.machines[name].apply_gate.shut()
    servers[leader].driver.requests.propose([b"write"], lambda _: None, None)
    await until(lambda: servers.machines[leader].apply_gate.waiting, "the leader is applying")


@pytest.mark.gate
async def test_a_stalled_leader_hands_over_only_once_another_voter_applies() -> None:
    """The successor is the voter that recovered, even though it's last in the usual order."""
    async with Servers("abc", config=CONFIG) as servers:
        leader = await servers.wait_for_leader()
        server = servers[leader]
        reasons: list[str] = []
        monitor = _monitor(servers, leader, reasons)
        await _block_apply(servers, leader, "abc")
        await until(lambda: server.driver.is_apply_stalled, "the stall is detected")
        await monitor.poll()
        await monitor.poll()
        assert (server.leads, reasons) == (True, [STATE_STALLED])

        healthy = server.successors()[-1].peer
        servers.machines[healthy].apply_gate.open()
        await until(lambda: servers.machines[healthy].commands, "a follower recovers")
        await monitor.poll()
        assert await servers.wait_for_leader() == healthy

        for machine in servers.machines.values():
            machine.apply_gate.open()
        await until(lambda: not server.driver.is_apply_stalled, "the stall ends")
        await monitor.poll()
        assert reasons == [STATE_STALLED, ""]


@pytest.mark.gate
async def test_a_busy_leader_stays_even_if_its_followers_finish_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The CPU clock is simulated, so the result doesn't depend on this machine's load."""
    monkeypatch.setattr(time, "clock_gettime", lambda _: time.monotonic())
    async with Servers("abc", config=CONFIG) as servers:
        leader = await servers.wait_for_leader()
        reasons: list[str] = []
        monitor = _monitor(servers, leader, reasons)
        await _block_apply(servers, leader, leader)
        for _ in range(3):
            await servers.ticks(leader, CONFIG.stall_ticks)
            await monitor.poll()
        servers.machines[leader].apply_gate.open()
        assert (servers.leaders(), reasons) == ([leader], [])


async def test_a_hung_log_is_reported() -> None:
    """A node reports the stall even when no other node can take over."""
    async with Servers("a", config=CONFIG) as servers:
        await servers.wait_for_leader()
        reasons: list[str] = []
        servers.logs["a"].gate.shut()
        servers["a"].driver.requests.propose([b"write"], lambda _: None, None)
        await until(lambda: servers["a"].driver.is_log_stalled, "the stall is detected")
        await _monitor(servers, "a", reasons).poll()
        servers.logs["a"].gate.open()
        assert reasons == [LOG_STALLED]
