"""Tests for resolving peer addresses from the configuration and from the application."""

from dataclasses import replace
from typing import Any

import pytest

from raft import (
    AddLearner,
    Boundary,
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Member,
    RaftServer,
    Remove,
)
from raft.core.membership import encode_configuration
from raft.runtime.peers import Addresses, Contact
from raft.storage.memory import MemorySnapshots
from raft.testing.scripts.cluster import append_request
from raft.testing.servers import (
    FAST_CONFIG,
    ListMachine,
    Servers,
    SlowLog,
    fake_startup_check,
    until,
)

ENTRY_BY_ENTRY = replace(FAST_CONFIG, append_bytes_max=1)


def configuration(**addresses: str) -> Configuration:
    """Build a configuration from voters and their addresses."""
    return Configuration(
        voters=tuple(Member(name, name, address) for name, address in addresses.items())
    )


def test_supplied_peer_addresses_override_the_log_until_the_node_has_caught_up() -> None:
    addresses = Addresses()
    addresses.add_unverified({"a": "told", "x": "apart"})
    addresses.configure(configuration(a="old", b="b"))
    assert addresses.peer_addresses("b") == {"a": "told", "x": "apart"}
    assert addresses.caught_up(configuration(a="old", b="b"))
    assert addresses.peer_addresses("b") == {"a": "old", "x": "apart"}
    addresses.configure(configuration(a="new", b="b"))
    assert addresses.peer_addresses("b")["a"] == "new"
    addresses.configure(configuration(a="old", b="b"))
    assert addresses.peer_addresses("b")["a"] == "old"
    addresses.add_unverified({"a": "moved", "x": "elsewhere"})
    assert addresses.peer_addresses("b") == {"a": "moved", "x": "elsewhere"}
    assert not addresses.caught_up(configuration(b="b"))
    assert addresses.peer_addresses("b") == {"a": "moved", "x": "elsewhere"}


def test_a_leader_prefers_the_addresses_in_its_configuration() -> None:
    """The leader always has the latest configuration. Supplied addresses only apply to
    non-members.
    """
    addresses = Addresses()
    addresses.add_unverified({"b": "moved", "x": "apart"}, newest=configuration(a="a", b="b"))
    assert addresses.peer_addresses("a") == {"b": "b", "x": "apart"}


def test_a_verified_peer_address_takes_precedence_over_all_other_address_sources() -> None:
    """Even a leader uses them, because it needs a quorum to change the configuration."""
    addresses = Addresses()
    addresses.verified = {"b": "moved"}
    addresses.add_unverified({"b": "told"}, newest=configuration(a="a", b="b"))
    assert addresses.peer_addresses("a") == {"b": "moved"}


def test_a_removed_member_keeps_its_last_address() -> None:
    addresses = Addresses()
    addresses.configure(configuration(a="1", b="2"))
    addresses.configure(configuration(a="3", b="2"))
    addresses.configure(configuration(b="2"))
    assert addresses.peer_addresses("b") == {"a": "3"}
    assert not addresses.caught_up(configuration(b="2"))


@pytest.mark.parametrize("bad", [{"": "a"}, {"a": ""}, {"a": None}, {7: "a"}], ids=repr)
def test_an_empty_id_or_address_is_refused(bad: Any) -> None:
    addresses = Addresses()
    with pytest.raises(ValueError, match="both must be strings"):
        addresses.add_unverified({"b": "b", **bad})
    assert addresses.peer_addresses("") == {}


def test_the_return_of_an_unreachable_peer_is_recorded() -> None:
    contact = Contact()
    contact.mark_reachable("a", 1.0)
    assert contact.reconnected_at("a") == 0
    contact.mark_unreachable("a")
    assert contact.is_lost("a")
    contact.mark_reachable("a", 2.0)
    contact.mark_reachable("a", 3.0)
    assert (contact.is_lost("a"), contact.reconnected_at("a")) == (False, 2.0)


async def start_at(servers: Servers, name: str, address: str) -> RaftServer:
    """Start a server at the given address. A new server starts with an empty disk."""
    if name not in servers.logs:
        servers.names += (name,)
        servers.logs[name] = SlowLog()
        servers.snapshots[name] = MemorySnapshots()
        servers.observations[name] = []
        servers.logs[name].reset(Boundary(), HardState())
    servers.machines[name] = ListMachine()
    ports = replace(servers.ports(name), transport=servers.network.transport(name, address))
    servers.running[name] = server = RaftServer(node_id=name, config=servers.config, ports=ports)
    await server.start()
    return server


async def vote(servers: Servers, leader: str, name: str) -> None:
    """Wait until the leader has applied a member's promotion and can accept another change."""

    def applied() -> bool:
        status = servers[leader].status()
        return (
            name in status.configuration.voter_ids
            and status.configuration_index <= status.applied_index
        )

    await until(applied, f"{name} votes")


async def move(servers: Servers, name: str, address: str) -> None:
    """Remove a member and add it back at a new address, keeping its disk."""
    await servers.stop(name)
    leader = await servers.wait_for_leader()
    await servers[leader].barrier()
    await servers[leader].change(Remove(name))
    await start_at(servers, name, address)
    await servers[leader].change(AddLearner(Member(name, name, address), promote=True))
    await vote(servers, leader, name)


async def lead(servers: Servers, name: str) -> None:
    """Make a server the leader."""
    while (leader := await servers.wait_for_leader()) != name:
        await servers[leader].barrier()
        await servers[leader].transfer(name)


@pytest.mark.gate
async def test_a_member_is_reached_at_its_new_address_after_a_move() -> None:
    async with Servers("abc") as servers:
        await servers.wait_for_leader()
        await move(servers, "a", "elsewhere")
        await lead(servers, "a")
        for name in "abc":
            await servers[name].propose([name.encode()])
        await servers.applied([b"a", b"b", b"c"])


@pytest.mark.gate
async def test_a_joining_server_ignores_outdated_addresses_in_old_entries() -> None:
    async with Servers("abc", config=ENTRY_BY_ENTRY) as servers:
        await servers.wait_for_leader()
        await move(servers, "a", "elsewhere")
        await lead(servers, "a")
        await servers["a"].propose([b"x"])
        joined = await start_at(servers, "d", "d")
        joined.add_addresses({"a": "elsewhere", "b": "b", "c": "c"})
        await servers["a"].change(AddLearner(Member("d", "d", "d"), promote=True))
        await until(lambda: "d" in joined.status().configuration.voter_ids, "d votes")
        await joined.propose([b"y"])
        await servers.applied([b"x", b"y"])


async def test_a_joining_node_keeps_the_given_leader_address_until_the_leader_commits() -> None:
    """A new leader may not know yet that the entry containing its address is committed."""

    def located(index: int, address: str) -> Entry:
        return Entry(
            index, 1, EntryKind.CONFIGURATION, encode_configuration(configuration(a=address, b="b"))
        )

    async with Servers("") as servers:
        joined = await start_at(servers, "d", "d")
        joined.add_addresses({"a": "new"})

        def hear(
            previous: int, previous_term: int, commit: int, *entries: Entry
        ) -> tuple[int, str]:
            joined.driver.receive(
                (append_request("a", "d", 2, previous, previous_term, entries, commit),)
            )
            return (
                joined.status().commit_index,
                joined.driver._address_updater.addresses.peer_addresses("d")["a"],
            )

        fake_startup_check(joined, "a", 2)
        assert hear(0, 0, 1, located(1, "old")) == (1, "new")
        assert hear(1, 1, 2, located(2, "newest"), Entry(3, 2, EntryKind.NOOP, b"")) == (
            2,
            "new",
        )
        assert hear(3, 2, 3) == (3, "newest")


@pytest.mark.gate
async def test_addresses_in_the_log_replace_those_supplied_when_joining() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        wrong, moving = [name for name in "abc" if name != leader]
        await servers[leader].barrier()
        joined = await start_at(servers, "d", "d")
        joined.add_addresses({leader: leader, wrong: "nowhere", moving: moving})
        await servers[leader].change(AddLearner(Member("d", "d", "d"), promote=True))
        await vote(servers, leader, "d")
        await move(servers, moving, "elsewhere")
        for name in (wrong, moving):
            await lead(servers, name)
            assert await joined.propose([name.encode()])


@pytest.mark.gate
async def test_a_server_joins_once_a_wrong_address_is_corrected() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        await servers[leader].barrier()
        joined = await start_at(servers, "d", "d")
        joined.add_addresses(dict.fromkeys("abc", "nowhere"))
        await servers[leader].change(AddLearner(Member("d", "d", "d")))
        await servers.ticks("d", 2 * FAST_CONFIG.election_ticks)
        assert joined.status().configuration.members == ()
        joined.add_addresses({name: name for name in "abc"})
        await until(lambda: "d" in joined.status().configuration, "d belongs to the cluster")
        await servers.stop("d")
        await move(servers, "a", "elsewhere")
        await lead(servers, "a")
        again = await start_at(servers, "d", "d")
        # Without this, no response reaches the leader, and it stops sending.
        again.add_addresses({"a": "elsewhere"})
        await until(
            lambda: configuration(a="elsewhere").voters[0] in again.status().configuration.voters,
            "d has caught up",
        )
        await again.propose([b"x"])
