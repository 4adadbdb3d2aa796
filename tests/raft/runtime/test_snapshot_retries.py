"""Tests for exponential backoff after failed snapshot transfers."""

from dataclasses import replace

import pytest

from raft.core.messages import InstallSnapshot
from raft.core.model import NodeId
from raft.ports.storage import SnapshotSource
from raft.runtime import snapshotter
from raft.testing.servers import FAST_CONFIG, Servers, until
from raft.transport.memory import MemoryTransport

FAR_TOO_LONG = 10_000.0


class FailingTransfers:
    """A stub that makes snapshot transfers fail, as if the receiver's disk were full.

    :ivar tried: the number of attempts.
    :ivar on: whether transfers currently fail.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.tried = 0
        self.on = True
        plain = MemoryTransport.send_snapshot

        async def send_snapshot(
            transport: MemoryTransport, message: InstallSnapshot, source: SnapshotSource
        ) -> None:
            self.tried += 1
            if self.on:
                raise OSError("no room")
            await plain(transport, message, source)

        monkeypatch.setattr(MemoryTransport, "send_snapshot", send_snapshot)


async def behind(servers: Servers, commands: list[bytes]) -> tuple[NodeId, NodeId]:
    """Set up a leader and a stopped follower that will need a snapshot when it starts."""
    leader = await servers.wait_for_leader()
    late = next(name for name in "abc" if name != leader)
    await servers.stop(late)
    for _ in range(60):
        commands.append(b"%d" % len(commands))
        await servers[leader].propose(commands[-1:])
    await until(lambda: servers[leader].status().first_index > 30, "the leader cuts its log")
    return leader, late


SHORT_LOG = replace(FAST_CONFIG, snapshot_threshold_entries=20, trailing_entries=3)


@pytest.mark.gate
async def test_the_leader_backs_off_after_two_failed_snapshot_transfers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(snapshotter, "backoff_seconds", lambda _failures: FAR_TOO_LONG)
    refusing = FailingTransfers(monkeypatch)
    async with Servers("abc", config=SHORT_LOG, keeps=True) as servers:
        leader, late = await behind(servers, [])
        await servers.start(late)
        await until(lambda: refusing.tried == 2, "it is sent twice")
        await servers.ticks(leader, 100)
        assert refusing.tried == 2


async def test_a_follower_catches_up_after_several_failed_snapshot_transfers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    waited: list[int] = []
    monkeypatch.setattr(
        snapshotter, "backoff_seconds", lambda failures: waited.append(failures) or 0.0
    )
    refusing = FailingTransfers(monkeypatch)
    async with Servers("abc", config=SHORT_LOG, keeps=True) as servers:
        commands: list[bytes] = []
        leader, late = await behind(servers, commands)
        await servers.start(late)
        await until(lambda: refusing.tried >= 5, "it is sent again and again")
        refusing.on = False
        await servers.applied(commands)
        assert waited[:4] == [2, 3, 4, 5]
        await until(
            lambda: not servers[leader].driver.snapshotter._failures,
            "its failures are forgotten",
        )


def test_the_retry_delay_doubles_up_to_a_limit() -> None:
    found = [snapshotter.backoff_seconds(failures) for failures in range(2, 10)]
    assert found == [0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 8.0, 8.0]
    assert snapshotter.backoff_seconds(10**9) == snapshotter.RETRY_SECONDS_MAX
