"""Raft events are logged as readable messages that identify nodes by name."""

import logging
from dataclasses import replace

import pytest

from raft import (
    CommitStalled,
    Configuration,
    ConfigurationChanged,
    DiskRollbackDetected,
    LeaderChanged,
    Member,
    Observation,
    PeerContact,
    RoleChanged,
    SnapshotEvent,
    TermsSkipped,
)
from raft.core.roles import Role
from raft.core.status import PeerStatus, Status
from service.agent.raft_logging import RaftEventLog, describe

ONE, TWO, THREE = (
    Member(id=f"id-{name}", name=name, address="127.0.0.1:1") for name in ("n1", "n2", "n3")
)
MEMBERS = Configuration(voters=(ONE, TWO), learners=(THREE,))


def leader_status(match_index: int = 12, last_index: int = 40) -> Status:
    """Return the status of a leader whose follower n3 has entries up to ``match_index``."""
    return Status(
        node_id=ONE.id,
        role=Role.LEADER,
        term=4,
        vote=ONE.id,
        leader=ONE.id,
        first_index=1,
        last_index=last_index,
        last_term=4,
        durable_index=last_index,
        commit_index=last_index,
        applied_index=last_index,
        boundary_index=0,
        boundary_term=0,
        log_bytes=0,
        uncommitted_bytes=0,
        configuration=MEMBERS,
        configuration_index=1,
        transfer_target=None,
        peers=(PeerStatus(THREE.id, match_index, match_index + 1, "replicate", 0, 0, 0),),
    )


@pytest.mark.parametrize(
    ("observation", "sentence"),
    [
        (LeaderChanged("id-n2", 4), "n2 is the leader in term 4"),
        (LeaderChanged("id-n9", 4), "id-n9 is the leader in term 4"),
        (LeaderChanged(None, 4), "no known leader in term 4"),
        (
            RoleChanged(Role.FOLLOWER, 5, "another leads"),
            "became follower in term 5: another leads",
        ),
        (ConfigurationChanged(MEMBERS, 7), "membership at index 7: voters n1, n2; learners n3"),
        (
            ConfigurationChanged(Configuration(voters=(ONE,), outgoing=(ONE, TWO)), 8),
            "membership at index 8: voters n1; outgoing voters n1, n2",
        ),
        (
            PeerContact("id-n3", "probe"),
            "probing n3 for the last matching log entry (match index 12, last index 40)",
        ),
        (PeerContact("id-n3", "replicate"), "replicating to n3 (match index 12, last index 40)"),
        (
            PeerContact("id-n3", "snapshot"),
            "preparing a snapshot for n3 (match index 12, last index 40)",
        ),
        (SnapshotEvent("sent", 9, "id-n3"), "sent a snapshot at index 9 to n3"),
        (SnapshotEvent("lost", 9, "id-n3"), "failed to send a snapshot to n3"),
        (SnapshotEvent("installed", 9), "installed a snapshot at index 9"),
        (SnapshotEvent("compacted", 9), "compacted the log through index 9"),
        (
            TermsSkipped(3, 40),
            (
                "skipped from term 3 to 40 to avoid reusing a term, because a voter was"
                " unreachable at startup; no action is needed"
            ),
        ),
    ],
)
def test_raft_events_are_logged_as_sentences(observation: Observation, sentence: str) -> None:
    assert describe(observation, leader_status()) == sentence


@pytest.mark.parametrize(
    ("trouble", "words"),
    [
        (CommitStalled("quorum"), "an MTU mismatch"),
        (CommitStalled("disk"), "too slow for it to remain the leader"),
        (DiskRollbackDetected("n2", 2, 52), "ended at entry 2, but n2 saw it acknowledge entry 52"),
    ],
)
def test_warning_about_a_raft_problem_is_shown_for_ten_minutes(
    trouble: Observation, words: str
) -> None:
    """``/readyz`` and ``kvorum status`` report the problem even after leadership has moved."""
    now = [60.0]
    events = RaftEventLog(lambda: now[0])
    for observation in (trouble, trouble, LeaderChanged("n2", 2)):
        events.record(observation, leader_status())
    now[0] += 599
    [warning] = events.warnings
    assert warning.startswith("at 00:01:00 UTC ")
    assert words in warning
    now[0] += 1
    assert events.warnings == []


def test_catch_up_is_logged_once_even_while_writes_continue(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The follower only has to reach the commit index from when replication resumed."""
    caplog.set_level(logging.INFO)
    events = RaftEventLog()
    events.record(PeerContact(THREE.id, "replicate"), leader_status(12, 40))
    for match_index in (39, 45, 60):
        events.record_catch_ups(leader_status(match_index, match_index + 5))
    assert caplog.messages[1:] == ["n3 caught up to index 45"]


def test_pending_catch_ups_are_dropped_after_stepping_down(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """A target from an earlier term would report the catch-up too early."""
    caplog.set_level(logging.INFO)
    events = RaftEventLog()
    events.record(PeerContact(THREE.id, "replicate"), leader_status(12, 40))
    events.record(LeaderChanged(None, 5), replace(leader_status(), role=Role.FOLLOWER, peers=()))
    events.record_catch_ups(leader_status(45, 900))
    assert "caught up" not in caplog.text
