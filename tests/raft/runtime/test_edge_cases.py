"""Tests for how a server handles invariant violations, stale messages, and status during
shutdown.
"""

import asyncio

import pytest

from raft import InvariantViolation, NodeStopped, Outcome
from raft.core.log import RaftLog
from raft.core.messages import InstallSnapshot
from raft.core.model import Boundary
from raft.runtime import driver as driver_module
from raft.testing.servers import Servers, fake_startup_check, outcome, until


def violated(*_arguments: object) -> None:
    """Simulate a bug in the core."""
    raise InvariantViolation("a bug")


@pytest.mark.parametrize("place", ["applied_to", "propose"])
async def test_a_violated_invariant_stops_the_node(
    monkeypatch: pytest.MonkeyPatch, place: str
) -> None:
    async with Servers("a") as servers:
        server = servers["a"]
        await server.propose([b"good"])
        if place == "applied_to":
            monkeypatch.setattr(RaftLog, "applied_to", violated)
        else:
            monkeypatch.setattr(driver_module.RaftNode, "propose", violated)
        error = await outcome(server.propose([b"x"]))
        assert error is not None
        assert error.outcome is Outcome.UNKNOWN
        assert isinstance(await server.failure(), InvariantViolation)
        assert isinstance(await outcome(server.propose([b"y"])), NodeStopped)
        assert (server.leads, server.leader) == (False, None)


async def test_a_request_to_install_a_superseded_snapshot_is_ignored() -> None:
    servers = Servers("abc")
    server = await servers.start("a")
    configuration = server.status().configuration
    late, newest = (
        InstallSnapshot("b", "a", 1, Boundary(index, 1, configuration)) for index in (50, 60)
    )
    arrivals = server.driver.snapshotter._receiver
    for message in (late, newest):
        sink = server.driver.begin_snapshot(message)
        sink.write(b"x\n")
        sink.commit()
        arrivals._clock = lambda: 1e12
    fake_startup_check(server, "b", 1)
    server.driver.receive((late,))
    await servers.ticks("a", 2)
    assert server.status().boundary_index == 0
    server.driver.receive((newest,))
    await until(lambda: server.status().applied_index == 60, "the newest is installed")
    assert servers.machines["a"].restored == [60]
    failure = asyncio.ensure_future(server.failure())
    await asyncio.sleep(0)
    assert not failure.done()
    failure.cancel()
    await servers.stop("a")


async def test_a_stopping_server_reports_no_leader() -> None:
    async with Servers("a") as servers:
        await servers.wait_for_leader()
        server = servers.running.pop("a")
        gate = servers.machines["a"].apply_gate
        gate.shut()
        waiting = asyncio.create_task(outcome(server.propose([b"x"])))
        await until(lambda: gate.waiting, "the machine is at work")
        stopping = asyncio.create_task(server.stop())
        assert await waiting is not None
        assert not stopping.done()
        assert (server.leads, server.leader) == (False, None)
        gate.open()
        await stopping
