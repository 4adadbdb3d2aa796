"""Nodes form at most one cluster through a DNS name (docs/design/raft.md)."""

import asyncio
import logging
from itertools import combinations
from random import Random
from typing import Any

import msgspec
import pytest

from service.agent.membership import bootstrap
from service.agent.membership.bootstrap import VERSION, Bootstrap, Hello, NotAMember, Search
from service.agent.membership.identity import FORMAT, Cluster, Identity
from service.domain.levels import FEATURE_LEVEL
from tests.support.agent.bootstrap_simulation import NAME, World

SEEDS = 100
STEPS = 600
OURS = Cluster("ours", [])
THEIRS = Cluster("theirs", [])


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bootstrap, "INTERVAL_SECONDS", 0)


async def simulate(seed: int, size: int, expect: int, *, wiping: bool) -> World:
    """Inject faults for a while, then run without them until every node has found a cluster."""
    world = World(Random(seed), size, expect, wiping=wiping)
    for step in range(10 * STEPS):
        if step > STEPS and all(pod.disk.record or pod.outside for pod in world.pods):
            break
        await world.step(calm=step > STEPS)
    await world.close()
    return world


@pytest.mark.slow
@pytest.mark.parametrize(("size", "expect"), [(3, 2), (3, 3), (5, 3)])
def test_exactly_one_cluster_forms(size: int, expect: int) -> None:
    """With fewer than twice the expected nodes, DNS errors and crashes can't cause a split
    brain.
    """
    for seed in range(SEEDS):
        world = asyncio.run(simulate(seed, size, expect, wiping=False))
        assert len({record.cluster_id for _, record in world.stored}) == 1, f"seed {seed}"
        assert all(pod.disk.record or pod.outside for pod in world.pods), f"seed {seed}"


@pytest.mark.slow
@pytest.mark.parametrize(("size", "expect"), [(3, 3), (4, 2)])
def test_no_two_clusters_share_a_founding_member_despite_disk_loss(size: int, expect: int) -> None:
    """Two clusters can only share a founder if one of them has been wiped from every disk."""
    vanished = 0
    for seed in range(SEEDS):
        world = asyncio.run(simulate(seed, size, expect, wiping=True))
        living = {
            pod.disk.record.cluster_id: pod.disk.record for pod in world.pods if pod.disk.record
        }
        vanished += any(record.cluster_id not in living for _, record in world.stored)
        for cluster, other in combinations(living.values(), 2):
            assert not any(other.member(m.incarnation) for m in cluster.members), f"seed {seed}"
        assert all(pod.disk.record or pod.outside for pod in world.pods), f"seed {seed}"
    assert vanished, "no seed has destroyed a young cluster, so the test proves too little"


def empty(name: str, **changes: Any) -> Hello:
    """Build an empty node's response."""
    hello = Hello(
        VERSION,
        name,
        f"{name}-0",
        [],
        None,
        FEATURE_LEVEL,
        address=name,
        discover=NAME,
        founders={},
    )
    return msgspec.structs.replace(hello, **changes)


def outcome(
    *answers: dict[str, Hello | None], disk: set[str] | None = None, votes: bool = True
) -> Cluster | NotAMember | str:
    """Return the cluster that node ``a`` finds with ``expect=1``, or its reason for waiting.

    :param answers: For each attempt, the addresses in DNS and their responses.

    :param disk: The names that the node has already proposed.
    """
    disk = set() if disk is None else disk
    listed: dict[str, Hello | None] = {}

    async def resolve() -> list[str]:
        return list(listed)

    async def call(address: str, *_: object) -> tuple[int, bytes]:
        if listed[address] is None:
            raise TimeoutError
        return 200, msgspec.json.encode(listed[address])

    async def attempt() -> Cluster | NotAMember | str:
        task = asyncio.create_task(node.find())
        for _ in range(100):
            await asyncio.sleep(0)
        return task.result() if task.done() else node.waiting_for

    search = Search(NAME, 1, "a", resolve, disk, disk.update, votes)
    node = Bootstrap(Identity(FORMAT, "a", "a-0"), (), None, call, search=search)
    for listed in answers:  # noqa: B007 - the functions above read it
        result = asyncio.run(attempt())
    return result


ALONE: dict[str, Hello | None] = {"a": empty("a")}


@pytest.mark.parametrize(
    ("others", "reason"),
    [
        ({"b": None}, "waiting for b to form the cluster"),
        ({"a": empty("a", incarnation="old")}, "lists this node"),
        ({"b": empty("b", discover="other:1", cluster=THEIRS)}, "discover setting is other:1"),
        ({"b": empty("b", discover="")}, "discover setting is empty"),
        ({"b": empty("a", incarnation="twin")}, "two nodes named a"),
        (
            {"b": empty("b", founders={"a": "old", "b": "b-0"})},
            "for b to agree on the initial members",
        ),
        ({"b": empty("b", cluster=OURS), "c": empty("c", cluster=THEIRS)}, "only one cluster"),
    ],
)
def test_no_cluster_forms_while_another_might_exist(
    others: dict[str, Hello | None], reason: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    assert reason in outcome(ALONE | others)
    assert caplog.text.count(reason) == 1


def test_no_cluster_forms_while_a_known_member_is_absent() -> None:
    """A known founder or member must report an empty disk before a new cluster can form."""
    disk: set[str] = set()
    assert "for b to agree on" in outcome(ALONE | {"b": empty("b")}, disk=disk)
    assert "lists b again" in outcome(ALONE, disk=disk)
    member = ALONE | {"b": empty("b", cluster=OURS)}
    assert "lists b again" in outcome(member, ALONE)
    returned = ALONE | {"b": empty("b", founders={"a": "a-0", "b": "b-0"})}
    assert isinstance(outcome(member, returned), Cluster)


def test_a_node_joins_only_its_own_cluster() -> None:
    """Unreachable nodes and members of other clusters don't prevent it from joining."""
    foreign = empty("c", discover="other:1", cluster=THEIRS)
    listed = {"b": empty("b", discover="", cluster=OURS), "c": foreign, "d": None}
    assert outcome(listed) == NotAMember("ours", ("b",))


def test_learner_neither_forms_a_cluster_nor_keeps_voters_from_forming_one() -> None:
    assert "to join a cluster" in outcome(ALONE, votes=False)
    formed = outcome(ALONE | {"b": empty("b", votes=False)})
    assert [member.name for member in formed.members] == ["a"]
