"""Members learn each other's addresses, and accept only addresses that they have verified."""

import asyncio
import logging
import ssl
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest

from raft import Configuration, Member, NodeStopped, OutcomeUnknown, Relocate
from raft.transport.http_response import Origin
from raft.transport.resolver import Resolver
from service.agent.membership.discovery import (
    BODY_BYTES_MAX,
    INTERVAL_SECONDS,
    SILENT_SECONDS,
    Announcement,
    Discovery,
)

ALIAS = "cluster"
"""A host name that resolves to the hosts of all running nodes."""


class World:
    """The members a, b and c, which are configured at ``a:1``, ``b:1`` and ``c:1``. a leads."""

    def __init__(self) -> None:
        self.configuration = Configuration(tuple(Member(name, name, f"{name}:1") for name in "abc"))
        self.at: dict[str, Discovery] = {}
        self.hanging: set[str] = set()
        self.called: asyncio.Queue[str] = asyncio.Queue()
        self.used: dict[str, dict[str, str]] = {}
        self.now = 0.0
        self.ahead_seconds: dict[str, float] = {}
        self.delay_seconds = 0.0
        self.errors: dict[str, OSError] = {}
        self.peers = [SimpleNamespace(peer=name, caught_up=True, contact_ticks=0) for name in "bc"]
        self.transfers: list[str] = []
        for name in "abc":
            self.start(name, f"{name}:1")

    def start(
        self,
        name: str,
        address: str,
        advertised: str = "",
        seed: str = "",
        leader: str | None = "a",
    ) -> None:
        """Run a member at an address."""
        server: Any = SimpleNamespace(
            node_id=name,
            leader=leader,
            leads=name == "a",
            status=lambda: self,
            add_addresses=lambda addresses, **_: self.used.update({name: dict(addresses)}),
            change=self._change,
            successors=lambda: self.peers,
            transfer=self._transfer,
        )
        self.at[address] = Discovery(
            server,
            "c1",
            advertised or address,
            seeds=seed.split(),
            call=self._call,
            call_rejected=self._call,
            resolver=Resolver(),
            clock=lambda: self.now + self.ahead_seconds.get(name, 0),
        )

    def settle(self) -> list[str]:
        """Let every node send a few rounds of announcements. Return the configured addresses."""
        for discovery in [*self.at.values()] * 4:
            asyncio.run(discovery.poll())
        return [member.address for member in self.configuration.members]

    async def resolve(self, host: str, port: int) -> list[tuple[str, int]]:
        """Simulate a DNS lookup."""
        hosts = [address.partition(":")[0] for address in self.at] if host == ALIAS else [host]
        return [(ip, port) for ip in hosts]

    async def _call(self, address: str, _path: str, body: bytes, _: float) -> tuple[int, bytes]:
        self.called.put_nowait(address)
        if address in self.hanging:
            await asyncio.Event().wait()
        self.now += self.delay_seconds
        if address in self.errors:
            raise self.errors[address]
        if address not in self.at:
            raise ConnectionRefusedError(address)
        return self.at[address].handle_peer(body)

    async def _transfer(self, target: str) -> None:
        self.transfers.append(target)
        raise OutcomeUnknown("the transfer timed out")

    async def _change(self, change: Relocate) -> None:
        voters = tuple(
            voter._replace(address=change.address) if voter.id == change.node else voter
            for voter in self.configuration.voters
        )
        self.configuration = replace(self.configuration, voters=voters)


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> World:
    """Three members that have found each other."""
    made = World()
    monkeypatch.setattr(Resolver, "resolve", made.resolve)
    made.settle()
    return made


@pytest.mark.parametrize("seed", [f"{ALIAS}:1", "new-b:1"])
def test_members_find_each_other_after_all_addresses_change(world: World, seed: str) -> None:
    """Either a shared hostname or one member's address is enough to find all members."""
    world.at.clear()
    for name in "abc":
        world.start(name, f"new-{name}:1", seed=seed)
    assert world.settle() == ["new-a:1", "new-b:1", "new-c:1"]
    assert world.used["c"] == {"a": "new-a:1", "b": "new-b:1"}


async def test_hanging_requests_to_old_addresses_do_not_delay_peer_discovery(world: World) -> None:
    world.hanging = set(world.at)
    world.at.clear()
    world.start("b", "new-b:1", leader=None)
    world.start("c", "new-c:1", leader=None, seed="new-b:1")
    tasks = [asyncio.create_task(discovery.run()) for discovery in world.at.values()]
    async with asyncio.timeout(30):
        while await world.called.get() != "new-c:1":
            pass
    for task in tasks:
        task.cancel()


@pytest.mark.parametrize("turns", range(8))
async def test_polling_ends_if_it_is_canceled_just_as_raft_stops(world: World, turns: int) -> None:
    world.start("b", "b:1", leader=None, seed="a:1")
    discovery = world.at["b:1"]
    task = asyncio.create_task(discovery.run())
    for _ in range(turns):
        await asyncio.sleep(0)
    task.cancel()
    discovery._server.status = Mock(side_effect=NodeStopped("the node was stopped"))
    await asyncio.wait((task,), timeout=10)
    assert task.cancelled()


@pytest.mark.parametrize("name", ["a", "b"])
def test_unreachable_advertised_address_is_not_used(world: World, name: str) -> None:
    world.start(name, f"{name}:1", advertised="c:1")
    assert world.settle() == ["a:1", "b:1", "c:1"]
    [warning] = world.at["c:1"].warnings
    assert warning.startswith(f"{name} advertises c:1, but responds only at {name}:1")


def test_discovery_ignores_a_clone_of_a_running_member(world: World) -> None:
    """Even if the original stops, the clone is ignored until it restarts."""
    world.start("b", "copy:1")
    assert world.settle() == ["a:1", "b:1", "c:1"]
    assert "stop the node at copy:1" in world.at["a:1"].warnings[0]
    del world.at["b:1"]
    assert world.settle() == ["a:1", "b:1", "c:1"]
    world.start("b", "copy:1")
    assert world.settle() == ["a:1", "copy:1", "c:1"]


def test_unreachable_member_is_logged_once(world: World, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "service.agent.membership.discovery")
    world.configuration = Configuration(world.configuration.voters[:2])  # c would log, too
    del world.at["b:1"], world.at["c:1"]
    world.settle()
    assert world.at["a:1"].warnings == []
    world.now += SILENT_SECONDS
    world.settle()
    assert world.at["a:1"].unreachable == ["b"]
    world.start("b", "b:1")
    world.settle()
    assert world.at["a:1"].warnings == []
    assert caplog.messages == [
        (
            "b at b:1 has been unreachable since 1970-01-01 00:00:00 UTC (connection refused; check"
            " that the node is running and has disk space)"
        ),
        "node b is reachable again",
    ]


def refused_certificate() -> OSError:
    """Build the TLS error that a node sees when its clock is far behind."""
    error = ConnectionError("the TLS handshake failed")
    error.__cause__ = cause = ssl.SSLCertVerificationError()
    cause.verify_message = "certificate is not yet valid"
    return error


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        (TimeoutError(), "firewall"),
        (ConnectionResetError(), "closed by peer"),
        (refused_certificate(), "not yet valid; check clocks"),
    ],
)
def test_unreachable_member_warning_gives_the_cause(
    world: World, error: OSError, cause: str
) -> None:
    """An operator can distinguish a firewall from a rejected certificate."""
    world.errors["b:1"] = error
    world.delay_seconds = SILENT_SECONDS
    world.settle()
    [warning] = world.at["a:1"].warnings
    assert cause in warning


def test_warning_says_that_a_member_was_tried_at_its_last_known_address(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Resolver, "is_stale", lambda *_: True)
    world.errors["b:1"] = TimeoutError()
    world.delay_seconds = SILENT_SECONDS
    world.settle()
    [warning] = world.at["a:1"].warnings
    assert "can't be resolved; at its last known IP address: no response" in warning


def test_warning_quotes_the_reason_of_a_members_refusal(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Characters that could split an HTTP header are removed."""

    def refuse(_body: bytes) -> tuple[int, bytes]:
        return 409, b"another\r\ncluster"

    monkeypatch.setattr(world.at["b:1"], "handle_peer", refuse)
    world.delay_seconds = SILENT_SECONDS
    world.settle()
    assert world.at["a:1"].warnings[0].endswith("(peer reported: another??cluster)")


def test_clock_difference_is_reported_on_both_sides(world: World) -> None:
    """The message stays the same as the clock drifts, and slow responses don't trigger it."""
    for seconds in (3600, 3601):
        world.ahead_seconds["b"] = seconds
        world.settle()
    assert world.at["a:1"].warnings == ["clock skew: b is 3,600 seconds ahead of this node"]
    assert world.at["a:1"].clock_warnings == world.at["a:1"].warnings
    assert ["3,600 seconds behind" in text for text in world.at["b:1"].warnings] == [True, True]
    world.ahead_seconds["b"] = 0
    world.delay_seconds = 60
    world.settle()
    assert [discovery.warnings for discovery in world.at.values()] == [[], [], []]


@pytest.mark.parametrize(
    ("announcement", "sender", "status"),
    [
        (Announcement("c1", "b", "p", "x:1"), "c", 403),
        (Announcement("c2", "b", "p", "x:1"), "b", 409),
        (Announcement("c1", "b", "p", "x\r\n:1"), "b", 400),
        (Announcement("c1", "b", "p" * BODY_BYTES_MAX, "x:1"), "b", 400),
    ],
)
def test_only_a_member_itself_can_announce_its_address(
    world: World, announcement: Announcement, sender: str, status: int
) -> None:
    discovery = world.at["a:1"]
    body = msgspec.json.encode(announcement)
    assert discovery.handle_peer(body, Origin(names=(sender,)))[0] == status
    asyncio.run(discovery.poll())
    assert discovery.warnings == []


def test_clock_is_trusted_only_if_it_agrees_with_a_majority(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One bad clock doesn't affect the others, and a jump is detected between announcements."""
    monkeypatch.setattr("service.agent.membership.diagnosis._uptime_seconds", lambda: world.now)

    def agreeing() -> str:
        return "".join(name for name in "abc" if world.at[f"{name}:1"].clock_agrees())

    for name in "abc":
        world.start(name, f"{name}:1")
    assert agreeing() == ""
    world.ahead_seconds["c"] = 3600
    world.settle()
    world.now += 86_400
    assert agreeing() == "ab"
    world.ahead_seconds["a"] = -3600
    assert agreeing() == "b"
    world.settle()
    assert agreeing() == ""


@pytest.mark.parametrize(
    ("ahead_seconds", "problem", "targets"),
    [
        ({"a": 15}, "", ["b", "c"]),
        ({"a": -600}, "", ["b", "c"]),
        ({"a": 600}, "lagging", ["c"]),
        ({"a": 600}, "down", []),
        ({"b": 600}, "", []),
        ({"a": 600, "b": -600}, "", []),
        ({"a": 600, "b": 600, "c": 600}, "", []),
    ],
)
def test_leader_with_a_wrong_clock_transfers_leadership_to_the_majority(
    world: World, ahead_seconds: dict[str, float], problem: str, targets: list[str]
) -> None:
    """It tries each suitable voter once, and doesn't keep pausing writes if the transfers fail."""
    world.ahead_seconds = ahead_seconds
    world.peers[0].caught_up = problem != "lagging"
    if problem == "down":
        del world.at["b:1"]
    world.settle()
    assert world.transfers == targets


def test_clock_jump_triggers_an_early_announcement(world: World) -> None:
    world.at["a:1"]._is_urgent = False
    world.ahead_seconds["a"] = 600
    assert world.at["a:1"]._interval_seconds() == INTERVAL_SECONDS
