"""What happens to a node appears in its log as sentences with the names of nodes."""

import pytest

from raft import (
    CommitStalled,
    Configuration,
    ConfigurationChanged,
    LeaderChanged,
    Member,
    Observation,
    OlderCopyNoticed,
    PeerContact,
    RoleChanged,
    SnapshotMoved,
)
from raft.core.roles import Role
from service.agent.raft_logging import RaftEventLog, describe

ONE, TWO, THREE = (
    Member(id=f"id-{name}", name=name, address="127.0.0.1:1") for name in ("n1", "n2", "n3")
)
MEMBERS = Configuration(voters=(ONE, TWO), learners=(THREE,))


@pytest.mark.parametrize(
    ("observation", "sentence"),
    [
        (LeaderChanged("id-n2", 4), "n2 is the leader in term 4"),
        (LeaderChanged("id-n9", 4), "id-n9 is the leader in term 4"),
        (LeaderChanged(None, 4), "no leader is known in term 4"),
        (
            RoleChanged(Role.FOLLOWER, 5, "another leads"),
            "this node is now a follower in term 5: another leads",
        ),
        (ConfigurationChanged(MEMBERS, 7), "the members since entry 7: voters n1, n2; learners n3"),
        (
            ConfigurationChanged(Configuration(voters=(ONE,), outgoing=(ONE, TWO)), 8),
            "the members since entry 8: voters n1; voters until the change is complete n1, n2",
        ),
        (PeerContact("id-n3", "probe"), "this node compares its log with that of n3"),
        (PeerContact("id-n3", "replicate"), "this node sends new entries to n3"),
        (PeerContact("id-n3", "snapshot"), "this node prepares a snapshot for n3"),
        (SnapshotMoved("sent", 9, "id-n3"), "this node sent a snapshot up to entry 9 to n3"),
        (SnapshotMoved("lost", 9, "id-n3"), "this node could not send a snapshot to n3"),
        (SnapshotMoved("installed", 9), "this node installed a snapshot up to entry 9"),
        (SnapshotMoved("compacted", 9), "this node compacted the log up to entry 9"),
    ],
)
def test_raft_events_are_logged_as_sentences(observation: Observation, sentence: str) -> None:
    """Each kind of observation has its sentence, and members appear by their names."""
    assert describe(observation, MEMBERS) == sentence


@pytest.mark.parametrize(
    ("trouble", "words"),
    [
        (CommitStalled("quorum"), "a wrong MTU"),
        (CommitStalled("disk"), "too slow for a leader"),
        (OlderCopyNoticed("n2", 2, 52), "ended at entry 2, but n2 remembers entry 52"),
    ],
)
def test_warning_about_a_raft_problem_is_shown_for_ten_minutes(
    trouble: Observation, words: str
) -> None:
    """``/readyz`` and ``kvorum status`` name the problem, although another node leads by then."""
    now = [60.0]
    events = RaftEventLog(lambda: now[0])
    for observation in (trouble, trouble, LeaderChanged("n2", 2)):
        events.record(observation, Configuration())
    now[0] += 599
    [warning] = events.warnings
    assert warning.startswith("at 00:01:00 UTC ")
    assert words in warning
    now[0] += 1
    assert events.warnings == []
