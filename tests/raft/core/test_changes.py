"""Tests for single-server membership changes in the Raft core."""

from dataclasses import replace

import pytest

from raft.core.membership import (
    AddLearner,
    AddVoter,
    Demote,
    JointChange,
    Relocate,
    Remove,
    encode_configuration,
)
from raft.core.messages import AppendRequest, PreVoteRequest, TimeoutNow, VoteRequest, VoteResponse
from raft.core.model import Entry, EntryKind, HardState
from raft.core.ready import ConfigurationChanged
from raft.core.roles import Role
from raft.errors import ChangeOutdated, ChangePending, ChangeRejected, MalformedMessage, NotLeader
from raft.testing.scripts.cluster import (
    QUICK,
    Cluster,
    append_request,
    configuration,
    entries,
    entry,
    member,
)

T = QUICK.election_ticks
H = QUICK.heartbeat_ticks


def led(ids: str = "abc", learners: str = "") -> Cluster:
    """Return a cluster led by the first node, with its no-op entry committed on every node."""
    cluster = Cluster([*ids, *learners], voters=ids, learners=learners)
    cluster.elect(ids[0])
    cluster.run(2 * H)
    return cluster


def voters(cluster: Cluster, node: str) -> str:
    """Return the voters in a node's active configuration."""
    return "".join(cluster[node].status().configuration.voter_ids)


def configured(index: int, term: int, ids: str) -> Entry:
    """Build a configuration entry."""
    return Entry(index, term, EntryKind.CONFIGURATION, encode_configuration(configuration(ids)))


def test_a_cluster_shrinks_to_one_voter_and_grows_again() -> None:
    cluster = led("abcde")
    for number, node in enumerate("edcb"):
        cluster.change("a", Remove(node))
        cluster.write("a", b"down%d" % number)
    assert voters(cluster, "a") == "a"
    mark = len(cluster.sent)
    cluster.write("a", b"alone")
    cluster.run(2 * H)
    assert [
        sent
        for sent in cluster.sent_since(mark)
        if sent.sender == "a" and not isinstance(sent, VoteResponse)
    ] == []
    for node in "bc":
        cluster.add_voter("a", node)
        cluster.run(H)
        cluster.write("a", b"up-%s" % node.encode())
    cluster.run(2 * H)
    assert voters(cluster, "c") == "abc"
    assert cluster.commands("b") == cluster.commands("c") == cluster.commands("a")
    assert b"alone" not in cluster.commands("e")


def test_a_second_change_is_refused_until_the_first_is_committed() -> None:
    cluster = led()
    for node in "bc":
        cluster.hold_disk(node)
    cluster.change("a", AddLearner(member("d")))
    before = cluster["a"].status()
    with pytest.raises(ChangePending, match="the change at index 2 is not applied yet"):
        cluster.change("a", AddLearner(member("e")))
    assert cluster["a"].status() == before
    for node in "bc":
        cluster.release_disk(node)
    cluster.settle()
    cluster.change("a", AddLearner(member("e")))
    assert [found.id for found in cluster["a"].status().configuration.learners] == ["d", "e"]


def test_a_new_leader_refuses_changes_while_an_inherited_one_is_uncommitted() -> None:
    cluster = Cluster("abc", logs={"a": ((entry(1, 1), configured(2, 1, "abcd")), HardState(1))})
    cluster.drop = lambda message: isinstance(message, AppendRequest)
    cluster.add_server("d")
    cluster.elect("a")
    assert voters(cluster, "a") == "abcd"
    with pytest.raises(ChangeRejected, match="has not committed an entry of its term yet"):
        cluster.change("a", Remove("d"))
    cluster.drop = lambda _message: False
    cluster.run(2 * H)
    cluster.change("a", Remove("d"))
    assert voters(cluster, "a") == "abc"


def test_competing_changes_of_two_leaders_never_create_two_majorities() -> None:
    """This is why a leader must commit an entry in its own term before changing membership."""
    cluster = led("abcd")
    cluster.add_server("e")
    cluster.add_learner("a", "e")
    cluster.cut("a", "b", "c", "d")
    cluster.change("a", AddVoter(member("e")))  # on a (and e) only
    cluster.elect("b", frozen="a")
    cluster.change("b", Remove("d"))  # after the no-op of its term is committed
    cluster.settle()
    assert voters(cluster, "b") == "abc"
    cluster.write("b", b"x")
    assert cluster.commands("b") == [b"x"]
    cluster.cut("b")
    cluster.cut("c", "a", "e", "d")
    cluster.heal()
    cluster.cut("b")
    cluster.cut("c")
    with pytest.raises(RuntimeError, match="a was not elected"):
        # a, d, and e form a majority of the five, but d has entries from the later term.
        cluster.elect("a")
    assert cluster.commands("a") == []


def test_a_leader_refuses_changes_before_its_first_commit() -> None:
    cluster = Cluster("abc")
    cluster.drop = lambda message: isinstance(message, AppendRequest)
    cluster.elect("a")
    for change in (AddVoter(member("d")), Remove("c"), Demote("c")):
        with pytest.raises(ChangeRejected, match="has not committed an entry of its term yet"):
            cluster.change("a", change)


def test_a_configuration_is_undone_when_its_entry_is_truncated() -> None:
    cluster = led()
    cluster.add_server("d")
    cluster.add_learner("a", "d")
    cluster.cut("a")
    cluster.change("a", AddVoter(member("d")))
    assert voters(cluster, "a") == "abcd"
    assert {peer.peer for peer in cluster["a"].status().peers} == {"b", "c", "d"}
    cluster.elect("b", frozen="a")
    cluster.heal()
    cluster.run(2 * H)
    assert cluster["a"].role is Role.FOLLOWER
    assert voters(cluster, "a") == "abc"
    assert cluster["a"].status().configuration_index == 2
    changes = [
        "".join(seen.configuration.voter_ids)
        for seen in cluster.servers["a"].observations
        if isinstance(seen, ConfigurationChanged)
    ]
    assert changes == ["abc", "abc", "abcd", "abc"]
    cluster.restart("a")
    assert voters(cluster, "a") == "abc"


def test_a_configuration_that_overwrites_another_takes_effect() -> None:
    cluster = Cluster("abc", logs={"b": ((entry(1, 1), configured(2, 1, "abcd")), HardState(1))})
    cluster.hand_over(append_request("a", "b", 2, 1, 1, (entry(2, 2), configured(3, 2, "ab")), 0))
    assert (voters(cluster, "b"), cluster["b"].status().configuration_index) == ("ab", 3)


def test_a_leader_that_removes_itself_steps_down_after_the_commit() -> None:
    cluster = led()
    for node in "bc":
        cluster.hold_disk(node)
    cluster.change("a", Remove("a"))
    assert cluster["a"].role is Role.LEADER
    cluster.release_disk("b")
    cluster.settle()
    # b alone isn't a majority of {b, c}, and a no longer counts.
    assert cluster["a"].status().commit_index == 1
    cluster.release_disk("c")
    cluster.settle()
    assert (cluster["a"].role, cluster["a"].status().commit_index) == (Role.FOLLOWER, 2)
    cluster.run(5 * T, "a")
    assert (cluster["a"].role, cluster["a"].term) == (Role.FOLLOWER, 1)
    cluster.run(5 * T)
    assert len(cluster.leaders) == 1
    assert cluster.leaders[0] in {"b", "c"}
    assert voters(cluster, cluster.leaders[0]) == "bc"


def test_a_leader_that_demotes_itself_steps_down() -> None:
    cluster = led()
    cluster.change("a", Demote("a"))
    assert cluster["a"].role is Role.FOLLOWER
    cluster.run(3 * T)
    assert cluster.leaders[0] in {"b", "c"}
    cluster.write(cluster.leaders[0], b"x")
    cluster.run(2 * H)
    assert cluster.commands("a") == [b"x"]


def test_a_removed_server_cannot_depose_the_leader() -> None:
    cluster = led("abcd")
    cluster.cut("d")
    cluster.change("a", Remove("d"))
    cluster.heal()
    cluster.run(20 * T)
    assert (cluster.leaders, cluster["a"].term) == (["a"], 1)


def test_a_removed_server_with_a_complete_log_cannot_depose_the_leader() -> None:
    cluster = led("abcd")
    cluster.hold_disk("b")
    cluster.hold_disk("c")
    cluster.change("a", Remove("d"))
    cluster.release_disk("b")
    cluster.release_disk("c")
    cluster.cut("a", "d", one_way=True)
    cluster.run(20 * T)
    assert (cluster.leaders, cluster["a"].term) == (["a"], 1)


def test_a_server_grants_votes_even_if_it_is_not_in_its_own_member_list() -> None:
    cluster = Cluster("abc")
    cluster.add_server("d")
    cluster.hand_over(VoteRequest("x", "d", 3, 0, 0))
    cluster.pump("d")
    assert cluster.sent == [VoteResponse("d", "x", 3, granted=True)]
    cluster.hand_over(append_request("x", "d", 3, 0, 0, entries(3), 1))
    assert (cluster["d"].status().commit_index, cluster["d"].leader) == (1, "x")


def test_a_new_voter_votes_before_it_has_learned_of_its_promotion() -> None:
    cluster = led()
    cluster.add_server("d")
    cluster.add_learner("a", "d")
    cluster.cut("d")
    cluster.change("a", AddVoter(member("d")))
    cluster.run(H, "a", "b", "c")
    cluster.heal()
    cluster.crash("a")
    assert not cluster["d"].status().configuration.is_voter("d")
    mark = len(cluster.sent)
    cluster.elect("b")  # three of four, d among them
    granted = {
        sent.sender
        for sent in cluster.sent_since(mark, VoteResponse)
        if isinstance(sent, VoteResponse) and sent.granted
    }
    assert granted == {"c", "d"}


def test_an_unreachable_learner_delays_no_commit() -> None:
    cluster = led()
    cluster.change("a", AddLearner(member("d")))
    cluster.cut("c")
    cluster.write("a", b"x")
    assert cluster.commands("a") == [b"x"]
    cluster.add_server("d")
    cluster.run(3 * H, "a", "b", "d")
    assert cluster.commands("d") == [b"x"]


def test_a_pending_entry_commits_when_a_removal_shrinks_the_quorum() -> None:
    cluster = led("abcd")
    cluster.cut("d")
    cluster.cut("c")
    cluster.propose("a", b"x")
    cluster.settle()
    assert cluster["a"].status().commit_index == 1  # two of four
    cluster.change("a", Remove("d"))
    assert cluster["a"].status().commit_index == 3  # two of three have both entries
    cluster.heal()
    cluster.run(2 * H)
    assert cluster.commands("c") == [b"x"]


def test_learners_count_in_no_quorum_and_never_campaign() -> None:
    cluster = led("abc", "de")
    cluster.cut("a", "b", "c")
    cluster.write("a", b"x")
    assert cluster["a"].status().commit_index == 1
    cluster.hand_over(TimeoutNow("a", "d", 1))
    assert (cluster["d"].role, cluster["d"].term) == (Role.FOLLOWER, 1)
    cluster.heal()
    cluster.run(2 * H)
    assert cluster.commands("d") == cluster.commands("e") == [b"x"]
    mark = len(cluster.sent)
    cluster.crash("a")
    cluster.run(5 * T)
    asked = {sent.to for sent in cluster.sent_since(mark, PreVoteRequest, VoteRequest)}
    assert asked <= {"a", "b", "c"}


def test_a_follower_refuses_a_change_and_names_the_leader() -> None:
    with pytest.raises(NotLeader, match="the leader is a"):
        led().change("b", Remove("c"))


def test_a_malformed_configuration_is_refused_before_anything_changes() -> None:
    cluster = led()
    cluster.tick("b", 1)
    state = cluster["b"].state
    before = (cluster["b"].status(), state.election_elapsed, state.verified)
    broken = Entry(2, 9, EntryKind.CONFIGURATION, b"{")
    with pytest.raises(MalformedMessage, match="the configuration can't be decoded"):
        cluster["b"].step(append_request("c", "b", 9, 1, 1, (broken,), 0))
    assert (cluster["b"].status(), state.election_elapsed, state.verified) == before


def test_the_leader_tracks_the_progress_of_current_members_only() -> None:
    cluster = led("abcd")
    cluster.write("a", b"x")
    known = {peer.peer: peer.match_index for peer in cluster["a"].status().peers}
    cluster.hold_disk("a")
    cluster["a"].change(Remove("d"), 99)
    assert {peer.peer: peer.match_index for peer in cluster["a"].status().peers} == {
        node: known[node] for node in "bc"
    }


def test_a_configuration_survives_restart_and_compaction() -> None:
    cluster = Cluster("ab", config=replace(QUICK))
    cluster.elect("a")
    cluster.change("a", AddLearner(member("z")))
    cluster.write("a", b"x")
    cluster.compact("a", 3)
    cluster.restart("a")
    assert cluster["a"].status().configuration == configuration("ab", "z")


def test_a_leader_cut_off_while_removing_itself_is_removed_after_reconnecting() -> None:
    """No other node can win an election, so the old leader is reelected and commits the change."""
    cluster = led("ab")
    cluster.cut("a")
    cluster.change("a", Remove("a"))
    cluster.run(2 * T)
    assert cluster.leaders == []
    cluster.heal()
    cluster.run(6 * T)
    assert cluster.leaders == ["b"]
    assert voters(cluster, "a") == voters(cluster, "b") == "b"
    term = cluster["b"].term
    cluster.run(20 * T)
    assert (cluster.leaders, cluster["b"].term) == (["b"], term)


def test_a_change_based_on_an_outdated_configuration_is_refused() -> None:
    cluster = led()
    seen = cluster["a"].status().configuration_index
    cluster["a"].change(Demote("c"), 1, seen)
    cluster.settle()
    with pytest.raises(
        ChangeOutdated, match=f"at index {seen}, but the current one is at index {seen + 1}"
    ):
        cluster["a"].change(Demote("b"), 2, seen)
    assert voters(cluster, "a") == "ab"


def test_a_member_moves_to_another_address() -> None:
    cluster = led(learners="d")
    for node in "bda":
        cluster.change("a", Relocate(node, f"{node}:2"))
    cluster.run(H)
    found = cluster["c"].status().configuration
    assert [(member.id, member.name, member.address) for member in found.members] == [
        ("a", "name-a", "a:2"),
        ("b", "name-b", "b:2"),
        ("c", "name-c", "c:1"),
        ("d", "name-d", "d:2"),
    ]
    assert found.voter_ids == ("a", "b", "c")


def test_an_address_change_is_refused_for_non_members_and_in_joint_changes() -> None:
    cluster = led()
    with pytest.raises(ChangeRejected, match="x is not a member"):
        cluster["a"].change(Relocate("x", "x:2"), 1)
    with pytest.raises(ChangeRejected, match="change it separately"):
        cluster["a"].change(JointChange((Relocate("b", "b:2"),)), 1)
