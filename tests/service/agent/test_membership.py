"""Membership changes on in-memory servers: joining, rejoining, replacement, and removal."""

import asyncio
from types import SimpleNamespace

import msgspec
import pytest

from raft.core.membership import AddLearner, JointChange, Remove
from raft.core.model import Configuration, Member, Promotion
from raft.errors import StorageCorrupt
from raft.testing.servers import until
from raft.transport.resolver import Resolver
from service.agent.membership import bootstrap, member_requests
from service.agent.membership.bootstrap import VERSION, Hello
from service.agent.membership.identity import FORMAT, Cluster, Identity
from service.agent.membership.joining import Joined, Joiner
from service.agent.membership.members import PATH, Envelope, MemberRequestRejected, addition, find
from service.agent.membership.removal import MemberView, check_disk, until_removed
from service.domain.levels import FEATURE_LEVEL
from service.errors import FormationFailed
from service.ipc import membership as ask
from tests.support.agent.membership_cluster import (
    CLUSTER_ID,
    MembershipCluster,
    kind,
    others,
    shorten_retry_intervals,
    wanted,
)
from tests.support.steady_loop import hide_process_pauses  # noqa: F401 - a fixture

A = Member("a", "a", "a:1")
B = Member("b", "b", "b:1")
C = Member("c", "c", "c:1")
NEW = Member("new", "b", "b:1")


@pytest.fixture(autouse=True)
def _impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    shorten_retry_intervals(monkeypatch)


def test_new_member_replaces_the_existing_members_with_its_name() -> None:
    voters = Configuration(voters=(A, B))
    assert addition(Configuration(voters=(A,)), NEW, wanted()) == AddLearner(NEW, promote=True)
    assert addition(Configuration(voters=(A,)), NEW, wanted(voter=False)) == AddLearner(NEW)
    assert addition(voters, NEW, wanted(replaces="b")) == AddLearner(
        NEW, promote=True, replaces="b"
    )
    assert addition(voters, NEW, wanted(replaces="b", voter=False)) == AddLearner(
        NEW, promote=True, replaces="b"
    )
    other = Member("x", "x", "x:1")
    assert addition(voters, other, wanted(name="x", replaces="b")) == AddLearner(
        other, promote=True, replaces="b"
    )
    learner = Member("l", "b", "b:1")
    plain = Configuration(voters=(A,), learners=(learner,))
    assert addition(plain, NEW, wanted(replaces="b")) == JointChange((Remove("l"), AddLearner(NEW)))
    promoted = Configuration(voters=(A,), learners=(learner,), promotions=(Promotion("l"),))
    assert addition(promoted, NEW, wanted(replaces="l")) == JointChange(
        (Remove("l"), AddLearner(NEW, promote=True))
    )
    both = Configuration(voters=(A, B), learners=(learner,), promotions=(Promotion("l", "b"),))
    assert addition(both, NEW, wanted(replaces="b")) == JointChange(
        (Remove("l"), AddLearner(NEW, promote=True, replaces="b"))
    )
    inherited = Configuration(voters=(A, C), learners=(learner,), promotions=(Promotion("l", "c"),))
    assert addition(inherited, NEW, wanted(replaces="b")) == JointChange(
        (Remove("l"), AddLearner(NEW, promote=True, replaces="c"))
    )


@pytest.mark.parametrize(
    ("replaces", "text"),
    [
        ("", "member b at b:1 is already named b"),
        ("a", "member b at b:1 is already named b"),
        ("z", "no member has the name or id 'z'"),
    ],
)
def test_adding_a_member_fails_if_its_name_is_taken_or_it_replaces_an_unknown_one(
    replaces: str, text: str
) -> None:
    with pytest.raises(MemberRequestRejected, match=text):
        addition(Configuration(voters=(A, B)), NEW, wanted(replaces=replaces))


def test_ambiguous_member_name_requires_an_id() -> None:
    twins = Configuration(voters=(A, Member("old", "b", "b:1")), learners=(NEW,))
    with pytest.raises(
        MemberRequestRejected, match=r"the name 'b'; use an id: old \(voter\), new \(learner\)"
    ):
        find(twins, "b")
    assert find(twins, "new") is NEW


async def test_unreachable_or_foreign_server_is_not_added(membership: MembershipCluster) -> None:
    empty = Hello(VERSION, "d", "d1", [], None, level=FEATURE_LEVEL)
    for hello, expected, more in (
        (None, ask.UNREACHABLE, {}),
        (msgspec.structs.replace(empty, version=99), ask.UNREACHABLE, {}),
        (msgspec.structs.replace(empty, name="e"), ask.REFUSED, {}),
        (empty, ask.REFUSED, {"id": "d2"}),
        (msgspec.structs.replace(empty, cluster=Cluster("c2", [])), ask.WRONG_CLUSTER, {}),
        (msgspec.structs.replace(empty, cluster=Cluster(CLUSTER_ID, [])), ask.NOT_EMPTY, {}),
        (msgspec.structs.replace(empty, initial=["d=d:1", "e=e:1"]), ask.WRONG_CLUSTER, {}),
        (empty, ask.NO_SUCH_MEMBER, {"replaces": "z"}),
        (empty, ask.REFUSED, {"replaces": "a", "voter": False}),
    ):
        if hello is not None:
            membership.introduce(hello, "d")
        assert (
            kind(await membership.ask(others(membership)[0], ask.Add("d", "d:8300", **more)))
            == expected
        )
    assert kind(await membership.ask("a", ask.Remove("z"))) == ask.NO_SUCH_MEMBER
    assert kind(await membership.ask("a", ask.Promote("b"))) == ask.REFUSED
    [leader] = membership.servers.leaders()
    assert membership.servers[leader].status().configuration_index == 1


async def test_a_server_of_an_earlier_version_is_not_added(membership: MembershipCluster) -> None:
    await membership.empty("d", "d:8300")
    membership.required_level = 3
    old = Hello(VERSION, "d", "d:8300", [], None, level=2)
    membership.introduce(old, "d")
    status, answer = await membership.ask(others(membership)[0], ask.Add("d", "d"))
    assert (status, ask.kind_of(answer)) == (409, ask.SERVER_TOO_OLD)
    assert (
        answer["detail"] == "d at d:8300 only supports feature level 2, but the cluster uses"
        " level 3: upgrade d first"
    )
    [leader] = membership.servers.leaders()
    assert membership.servers[leader].status().configuration_index == 1
    membership.introduce(msgspec.structs.replace(old, level=3), "d")
    assert (await membership.ask(leader, ask.Add("d", "d")))[0] == 200


@pytest.mark.gate
async def test_name_of_a_running_member_cannot_be_taken(membership: MembershipCluster) -> None:
    """A member can only be replaced after it has been unreachable for a while."""
    old = others(membership)[0]
    await membership.empty(old, "again:8300")
    assert (
        kind(await membership.ask(others(membership)[1], ask.Add(old, "again", replaces=old)))
        == ask.SECOND_NODE
    )
    del membership.at[old, bootstrap.PATH]
    assert (
        kind(await membership.ask(others(membership)[1], ask.Add(old, "again", replaces=old)))
        == ask.MEMBER_ALIVE
    )
    [leader] = membership.servers.leaders()
    await membership.servers.stop(old)
    replies = []

    async def replaced() -> bool:
        replies.append(await membership.ask(leader, ask.Add(old, "again", replaces=old)))
        return replies[-1][0] == 200

    while not await replaced():
        assert kind(replies[-1]) == ask.MEMBER_ALIVE
    await until(
        lambda: "again:8300" in membership.servers[leader].status().configuration.voter_ids,
        "the new one votes",
    )
    await until(
        lambda: old not in membership.servers[leader].status().configuration, "the old one is out"
    )


@pytest.mark.parametrize(
    ("failure", "operation", "expected"),
    [
        (TimeoutError("late"), ask.Remove("a"), ask.OUTCOME_UNKNOWN),
        (ConnectionResetError("broke"), ask.Remove("a"), ask.OUTCOME_UNKNOWN),
        (ConnectionRefusedError("nobody"), ask.Remove("a"), ask.NO_LEADER),
        (TimeoutError("late"), ask.Members(), ask.NO_LEADER),
    ],
)
async def test_change_has_an_unknown_outcome_if_the_leader_is_silent(
    membership: MembershipCluster,
    failure: OSError,
    operation: ask.Operation,
    expected: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A change that may have reached the leader isn't retried."""
    [leader] = membership.servers.leaders()
    asked = []
    # Each attempt takes a second.
    clock = SimpleNamespace(time=lambda: len(asked))
    monkeypatch.setattr(
        member_requests,
        "asyncio",
        SimpleNamespace(get_running_loop=lambda: clock, sleep=asyncio.sleep),
    )

    async def broken(body: bytes) -> tuple[int, bytes]:
        asked.append(body)
        raise failure

    membership.at[leader, PATH] = broken
    assert kind(await membership.ask(others(membership)[0], operation)) == expected
    assert (len(asked) == 1) is (expected == ask.OUTCOME_UNKNOWN)


async def test_malformed_peer_request_is_refused(membership: MembershipCluster) -> None:
    """A forwarded request is also never forwarded a second time."""
    follower = others(membership)[0]
    for body in (
        b"",
        b"[]",
        b'{"operation":{"type":"add","name":"a/b","address":"x"}}',
        b'{"operation":{"type":"explode"}}',
        b'{"operation":{"type":"\xff"}}',
        b'{"x":' + b"[" * 100_000,
    ):
        status, answer = await membership.members[follower].handle_peer(body)
        assert (status, ask.kind_of(msgspec.json.decode(answer))) == (400, ask.MALFORMED)
    envelope = msgspec.json.encode(Envelope(msgspec.Raw(ask.encode(ask.Members())), forwarded=True))
    status, answer = await membership.members[follower].handle_peer(envelope)
    assert (status, ask.kind_of(msgspec.json.decode(answer))) == (503, ask.NO_LEADER)
    status, local = await membership.ask(follower, ask.Members(stale=True))
    assert (status, {member["match_index"] for member in local["members"]}) == (200, {None})


def joins(
    world: MembershipCluster,
    name: str,
    id_: str,
    role: str = "voter",
    *,
    targets: tuple[str, ...] = ("nobody", "a"),
    returning: bool = False,
) -> Joiner:
    """Create a server that requests to join."""
    return Joiner(Identity(FORMAT, name, id_), id_, targets, role, world.call, returning=returning)


@pytest.mark.gate
async def test_joining_server_retries_until_it_is_a_member(membership: MembershipCluster) -> None:
    """It tries each seed in turn and replaces any old member with the same name."""
    await membership.empty("d", "d:8300")
    told: list[str] = []
    joined = await joins(membership, "d", "d:8300").run(told.append)
    assert joined == Joined(CLUSTER_ID, {name: name for name in "abc"} | {"d:8300": "d:8300"})
    assert "nobody responded: it can't be reached" in told[0]
    [leader] = membership.servers.leaders()
    await until(
        lambda: "d:8300" in membership.servers[leader].status().configuration.voter_ids, "it votes"
    )
    await membership.servers.stop("d:8300")
    await membership.empty("d", "d2:8300")
    membership.at.pop(("d", bootstrap.PATH))
    for returning in (False, True):
        joined = await joins(membership, "d", "d2:8300", returning=returning).run(told.append)
        assert "d2:8300" in joined.addresses
    await until(
        lambda: "d:8300" not in membership.servers[leader].status().configuration,
        "its former self is gone",
    )


async def test_server_that_must_be_added_manually_waits_and_says_why(
    membership: MembershipCluster,
) -> None:
    await membership.empty("d", "d:8300")
    for waiting, text in (
        (joins(membership, "d", "d:8300", "by-hand"), "kvorum member add d d:8300"),
        (joins(membership, "d", "d:8300", returning=True), "the cluster has no member d"),
    ):
        told: list[str] = []
        task = asyncio.create_task(waiting.run(told.append))
        await until(lambda told=told: len(told) > 3, "it has asked")  # type: ignore[misc]  # mypy cannot infer the lambda
        task.cancel()
        assert text in told[-1] + told[-2]
    assert (await membership.ask("a", ask.Add("d", "d:8300", voter=False)))[0] == 200
    again: list[str] = []
    task = asyncio.create_task(joins(membership, "d", "d2:8300", "by-hand").run(again.append))
    await until(
        lambda: "kvorum member replace d d d2:8300" in "".join(again),
        "it says how it comes back",
    )
    task.cancel()
    assert (
        "d:8300"
        in (await joins(membership, "d", "d:8300", "by-hand").run(lambda _: None)).addresses
    )


async def test_node_with_a_running_members_name_exits(membership: MembershipCluster) -> None:
    name = others(membership)[0]
    await membership.empty(name, "twin:8300")
    with pytest.raises(
        FormationFailed,
        match=f"{name} is already running at {name}; give the server at twin:8300 a different name",
    ):
        await joins(membership, name, "twin:8300", targets=(others(membership)[1],)).run(
            lambda _: None
        )


async def test_removed_server_learns_of_its_removal_from_peers(
    membership: MembershipCluster,
) -> None:
    """A server without a leader queries its peers, but only their leader can confirm a removal."""
    gone = others(membership)[0]
    watch = asyncio.create_task(
        until_removed(
            membership.servers[gone],
            CLUSTER_ID,
            {"nobody": "nobody"},
            membership.call,
            resolver=Resolver(),
        )
    )
    stranger = asyncio.create_task(
        until_removed(membership.servers[gone], "c2", {}, membership.call, resolver=Resolver())
    )
    kept = asyncio.create_task(
        until_removed(
            membership.servers[others(membership)[1]],
            CLUSTER_ID,
            {},
            membership.call,
            resolver=Resolver(),
        )
    )
    assert (await membership.ask(gone, ask.Remove(gone)))[0] == 200
    assert {member.name for member in (await asyncio.wait_for(watch, 60)).members} == {
        "a",
        "b",
        "c",
    } - {gone}
    assert not stranger.done()
    assert not kept.done()
    for task in (stranger, kept):
        task.cancel()


async def test_member_without_a_leader_does_not_assume_its_removal() -> None:
    """Only a committed configuration without the member proves that it was removed."""

    def seen(name: str) -> dict[str, str]:
        return {"id": name, "name": name, "address": f"{name}:1"}

    known: dict[str, str] = {}
    status = SimpleNamespace(configuration=Configuration(voters=(A, B)))
    server = SimpleNamespace(
        node_id="a", leader=None, status=lambda: status, add_addresses=known.update
    )
    views = [
        (503, {}),
        (200, {"cluster_id": CLUSTER_ID, "committed": True, "members": [seen("a"), seen("d")]}),
        (200, {"cluster_id": CLUSTER_ID, "committed": False, "members": []}),
        (200, {"nonsense": True}),
    ]
    asked: list[str] = []

    async def call(address: str, _path: str, _body: bytes, _seconds: float) -> tuple[int, bytes]:
        asked.append(address)
        status, view = views[min(len(asked), len(views)) - 1]
        return status, msgspec.json.encode(view)

    watch = asyncio.create_task(until_removed(server, CLUSTER_ID, {}, call, resolver=Resolver()))  # type: ignore[arg-type]  # partial fake
    await until(lambda: len(asked) > 8, "it has asked")
    assert not watch.done()
    assert known == {"a": "a:1", "d": "d:1"}
    assert set(asked) == {"b:1", "d:1"}
    views[:] = [(200, {"cluster_id": CLUSTER_ID, "committed": True, "members": [seen("d")]})]
    await asyncio.wait_for(watch, 60)


def test_node_started_from_an_old_copy_of_its_disk_reports_it_as_outdated() -> None:
    """A replacement at the same address means that the disk is outdated.

    A replacement at another address may be a different machine that took over the name.
    """
    me = Identity(FORMAT, "a", "first")
    check_disk(me, "a:1", [MemberView("b", "b", "b:1")])
    check_disk(me, "a:1", [MemberView("second", "a", "elsewhere:1")])
    with pytest.raises(
        StorageCorrupt, match="has since rejoined as second: the disk holds an older copy"
    ):
        check_disk(me, "a:1", [MemberView("b", "b", "b:1"), MemberView("second", "a", "a:1")])


async def test_a_stopped_server_rejects_requests(
    membership: MembershipCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A request can arrive while the server is stopping for a repair."""
    monkeypatch.setattr(member_requests, "TIMEOUT_SECONDS", 0)
    await membership.servers["a"].stop()
    members = membership.members["a"]
    status, body = await members.handle_peer(b'{"operation": {"type": "members"}}')
    assert (status, ask.NO_LEADER.name.encode() in body) == (503, True)
    assert kind(await members.handle(ask.encode(ask.Members()), forwarded=True)) == ask.NO_LEADER
