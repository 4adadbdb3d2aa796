"""Tests for joint consensus in the Raft core."""

import pytest

from raft.core.membership import (
    AddLearner,
    AddVoter,
    Change,
    Demote,
    JointChange,
    LeaveJoint,
    Remove,
    Step,
    encode_configuration,
)
from raft.core.model import Boundary, Configuration, Entry, EntryKind, HardState, Promotion
from raft.core.roles import Role
from raft.errors import (
    ChangePending,
    ChangeRejected,
    InsideJointChange,
    OutsideJointChange,
    TransferRejected,
)
from raft.testing.scripts.cluster import QUICK, Cluster, configuration, entry, member

T = QUICK.election_ticks
H = QUICK.heartbeat_ticks


def led(ids: str = "abc", learners: str = "") -> Cluster:
    """Return a cluster led by the first node, with all learners caught up."""
    cluster = Cluster([*ids, *learners], voters=ids, learners=learners)
    cluster.elect(ids[0])
    cluster.run(2 * H)
    return cluster


def joint(*steps: Step, leaves_by_itself: bool = False) -> JointChange:
    """Build a joint change that, by default, must be left explicitly."""
    return JointChange(steps, leaves_by_itself=leaves_by_itself)


# Both majorities


def test_commits_elections_and_reads_need_both_majorities() -> None:
    cluster = led("abc", "de")
    cluster.change(
        "a", joint(Remove("b"), Remove("c"), AddVoter(member("d")), AddVoter(member("e")))
    )
    assert cluster.members("a") == "ade/abc//"
    for lost in (("b", "c"), ("d", "e")):
        for node in lost:
            cluster.cut(node)
        commit = cluster["a"].status().commit_index
        cluster.propose("a", b"x")
        context = cluster.read("a")
        cluster.run(H, "a")
        assert cluster["a"].status().commit_index == commit
        assert context not in cluster.servers["a"].reads
        cluster.run(2 * T, "a")
        assert cluster["a"].role is Role.FOLLOWER, "contact with one half is not enough to lead"
        with pytest.raises(RuntimeError, match="a was not elected"):
            cluster.elect("a")
        cluster.heal()
        cluster.elect("a")
        cluster.run(2 * H)
    cluster.write("a", b"y")
    cluster.run(2 * H)
    assert all(cluster.commands(node)[-1] == b"y" for node in "abcde")


def test_a_joint_change_tolerates_one_missing_old_and_one_missing_new_voter() -> None:
    cluster = led("abc", "de")
    cluster.change(
        "a", joint(Remove("b"), Remove("c"), AddVoter(member("d")), AddVoter(member("e")))
    )
    cluster.cut("b")
    cluster.cut("e")
    cluster.write("a", b"x")
    cluster.run(2 * H)
    assert cluster.commands("a") == cluster.commands("c") == cluster.commands("d") == [b"x"]


def test_a_joint_change_lasts_until_both_majorities_have_stored_it() -> None:
    """Leaving earlier would let one voter set make decisions without the other."""
    cluster = led("abc", "de")
    for node in "de":
        cluster.cut(node)
    cluster.change(
        "a",
        joint(
            Remove("b"),
            Remove("c"),
            AddVoter(member("d")),
            AddVoter(member("e")),
            leaves_by_itself=True,
        ),
    )
    cluster.run(2 * H, "a", "b", "c")
    assert cluster.members("a") == "ade/abc//"
    cluster.heal()
    cluster.run(2 * H)
    assert cluster.members("a") == "ade///"


# Entering and leaving


def test_a_joint_change_ends_automatically_once_committed() -> None:
    cluster = led("abc", "de")
    cluster.change(
        "a",
        joint(
            Remove("b"),
            Demote("c"),
            AddVoter(member("d")),
            AddVoter(member("e")),
            leaves_by_itself=True,
        ),
    )
    cluster.run(2 * H)
    assert {cluster.members(node) for node in "acde"} == {"ade//c/"}
    cluster.cut("b")
    cluster.cut("c")
    cluster.write("a", b"x")
    cluster.run(2 * H)
    assert cluster.commands("d") == [b"x"]


def test_a_new_leader_finishes_the_joint_change_of_its_predecessor() -> None:
    cluster = led("abc", "d")
    cluster.hold_disk("b")
    cluster.hold_disk("c")
    cluster.change("a", joint(Remove("c"), AddVoter(member("d")), leaves_by_itself=True))
    cluster.crash("a")
    for node in "bc":
        cluster.release_disk(node)
    cluster.elect("b")
    cluster.run(2 * H)
    assert cluster.members("b") == cluster.members("d") == "abd///"


def test_a_joint_change_does_not_end_during_a_leadership_transfer() -> None:
    """Nothing is appended during a transfer, so the next leader has to finish the change."""
    cluster = led("abc", "d")
    for node in "bc":
        cluster.hold_disk(node)
    cluster.change("a", joint(AddVoter(member("d")), Remove("c"), leaves_by_itself=True))
    cluster["a"].transfer("b")
    for node in "bc":
        cluster.release_disk(node)
    cluster.settle()
    cluster.run(2 * H)
    assert cluster.leaders == ["b"]
    assert cluster.members("b") == "abd///"


def test_a_change_at_the_wrong_stage_of_a_joint_change_is_refused() -> None:
    cluster = led("abc", "d")

    def refused(change: Change) -> None:
        before = cluster["a"].status()
        with pytest.raises(wanted):
            cluster.change("a", change)
        assert cluster["a"].status() == before

    wanted: type[ChangeRejected] = OutsideJointChange
    refused(LeaveJoint())
    for node in "bc":
        cluster.hold_disk(node)
    cluster.change("a", joint(AddVoter(member("d"))))
    wanted = ChangePending
    for change in (LeaveJoint(), Remove("b"), joint(Remove("b"))):
        refused(change)
    for node in "bc":
        cluster.release_disk(node)
    cluster.settle()
    wanted = InsideJointChange
    for change in (Remove("b"), AddLearner(member("e")), joint(Remove("b"))):
        refused(change)
    cluster.change("a", LeaveJoint())
    assert cluster.members("a") == "abcd///"


def test_an_invalid_joint_change_is_refused() -> None:
    cluster = led("ab", "d")
    before = cluster["a"].status()
    for steps, why in (
        ((), "needs at least one step"),
        ((Remove("a"), Remove("b")), "b is the last voter"),
        ((Remove("a"), Demote("b")), "b is the last voter"),
        ((Remove("a"), Remove("a")), "a is not a member"),
        ((AddVoter(member("d")), AddVoter(member("d"))), "d. is already a voter"),
        ((Demote("d"),), "d is not a voter"),
        ((AddLearner(member("b")),), "is already a member"),
        (
            (AddLearner(member("e"), promote=True, replaces="x"),),
            "can't replace x, which is not a member",
        ),
        ((AddLearner(member("e"), replaces="b"),), "only if it is promoted to a voter"),
    ):
        with pytest.raises(ChangeRejected, match=why):
            cluster.change("a", joint(*steps))
    assert cluster["a"].status() == before


def test_a_joint_change_can_replace_the_only_voter() -> None:
    for steps in ((Remove("a"), AddVoter(member("d"))), (AddVoter(member("d")), Remove("a"))):
        cluster = led("a", "d")
        cluster.change("a", joint(*steps, leaves_by_itself=True))
        cluster.run(3 * T)
        assert (cluster.leaders, cluster.members("d")) == (["d"], "d///")


# Restarts and snapshots


def test_snapshots_and_restarts_preserve_a_joint_configuration() -> None:
    cluster = led("abc", "de")
    cluster.change(
        "a", joint(Demote("b"), AddVoter(member("d")), AddLearner(member("f"), promote=True))
    )
    inside = cluster["a"].status().configuration
    assert cluster.members("a") == "acd/abc/ef/b"
    assert inside.promotions == (Promotion("f"),)
    cluster.write("a", b"x")
    boundary = cluster.compact("a", cluster["a"].status().applied_index)
    assert boundary.configuration == inside
    cluster.crash("a")
    cluster.restart("a")
    assert cluster["a"].status().configuration == inside
    cluster.add_server("f")
    cluster.elect("a")
    cluster.run(2 * T)
    assert cluster["f"].status().configuration == inside
    assert cluster["f"].status().boundary_index == boundary.index
    cluster.change("a", LeaveJoint())
    cluster.run(2 * H)
    assert cluster.members("f").startswith("acd")


def test_a_joint_change_is_undone_when_its_entry_is_truncated() -> None:
    cluster = led("abc", "d")
    cluster.cut("a")
    cluster.change("a", joint(AddVoter(member("d")), Remove("b"), leaves_by_itself=True))
    assert cluster.members("a") == "acd/abc//"
    cluster.elect("b", frozen="a")
    cluster.heal()
    cluster.run(2 * H)
    assert cluster.members("a") == "abc//d/"


# Leadership


def test_a_joint_change_can_replace_the_leader() -> None:
    cluster = led("abc", "d")
    cluster.change("a", joint(Remove("a"), AddVoter(member("d"))))
    assert (cluster.members("a"), cluster["a"].role) == ("bcd/abc//", Role.LEADER)
    with pytest.raises(TransferRejected, match="a is already the leader"):
        cluster["a"].transfer("a")
    cluster["a"].transfer("d")
    cluster.settle()
    assert cluster.leaders == ["d"]
    cluster.run(2 * H)
    cluster.change("d", LeaveJoint())
    cluster.run(2 * H)
    assert cluster.members("d") == "bcd///"
    term = cluster["d"].term
    cluster.run(20 * T)
    assert (cluster.leaders, cluster["d"].term) == (["d"], term)


def test_a_replaced_leader_steps_down_when_the_joint_change_ends() -> None:
    cluster = led("abc", "d")
    cluster.change("a", joint(Remove("a"), AddVoter(member("d")), leaves_by_itself=True))
    cluster.run(1)
    assert cluster["a"].role is Role.FOLLOWER
    cluster.run(4 * T)
    assert cluster.leaders[0] in set("bcd")
    assert cluster.members(cluster.leaders[0]) == "bcd///"


def test_leadership_cannot_be_transferred_to_an_outgoing_voter() -> None:
    cluster = led("abc", "d")
    cluster.change("a", joint(Remove("b"), AddVoter(member("d"))))
    with pytest.raises(TransferRejected, match="b is not a voter"):
        cluster["a"].transfer("b")


# Encoding and persistence


def test_a_simple_configuration_is_encoded_without_joint_fields() -> None:
    assert encode_configuration(configuration("a")) == b'{"voters":[["a","name-a","a:1"]]}'


def test_a_server_starts_from_a_snapshot_taken_during_a_joint_change() -> None:
    inside = Configuration(voters=(member("b"),), outgoing=(member("a"),))
    cluster = Cluster("")
    for node in "ab":
        cluster.add_server(node, first=Boundary(configuration=inside))
    cluster.cut("b")
    with pytest.raises(RuntimeError, match="a was not elected"):
        cluster.elect("a")
    cluster.heal()
    cluster.elect("a")
    cluster.run(2 * H)
    cluster.change("a", LeaveJoint())
    assert cluster["a"].role is Role.FOLLOWER


def test_a_restarted_follower_uses_the_joint_configuration_in_its_log() -> None:
    inside = Entry(
        2,
        1,
        EntryKind.CONFIGURATION,
        encode_configuration(
            Configuration((member("a"), member("d")), (), configuration("abc").voters)
        ),
    )
    cluster = Cluster("abc", logs={"a": ((entry(1, 1), inside), HardState(1))})
    assert cluster.members("a") == "ad/abc//"
