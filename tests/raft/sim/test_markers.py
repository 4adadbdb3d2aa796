"""Tests for the simulator's coverage markers, which count how often rare branches are reached."""

from collections import Counter

import pytest

from raft.core.messages import (
    AppendAccepted,
    AppendRequest,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    VoteRequest,
    VoteResponse,
)
from raft.core.model import Boundary, Configuration, Entry, EntryKind, HardState
from raft.core.ready import RoleChanged
from raft.core.roles import Role
from raft.core.state import State
from raft.testing.scripts.cluster import QUICK, Cluster, configuration, entries
from raft.testing.sim import markers
from raft.testing.sim.markers import ARRIVING, MARKERS, MINIMUM, MINIMUM_OF
from raft.testing.sim.runner import run_seed

ABC = configuration("abc")


def count_event(state: State, message: Message) -> set[str]:
    """Return the markers hit when a node in this state receives the message."""
    counts: Counter[str] = Counter()
    ARRIVING[type(message)](counts, state, message)
    return set(counts.keys())


def state_of(
    node: str = "a", terms: tuple[int, ...] = (1, 1, 2), term: int = 3, commit: int = 0
) -> State:
    """Build the state of a newly started node that is already allowed to vote."""
    state = State(
        node_id=node,
        config=QUICK,
        boundary=Boundary(configuration=ABC),
        entries=entries(*terms),
        hard_state=HardState(term, None, commit),
        applied=0,
        jitter=lambda _: 0,
    )
    state.votes_suppressed_until = 0
    return state


def test_coverage_counts_an_old_term_entry_that_is_on_a_quorum_but_uncommitted() -> None:
    """This is the scenario in figure 8 of the Raft paper."""
    cluster = Cluster("abc", voters="abc")
    cluster.elect("a")
    cluster.cut("a", "b", "c")
    cluster.propose("a", b"x")
    cluster.pump("a")
    for node in "bc":
        cluster.crash(node)
        cluster.restart(node)
    cluster.heal()
    cluster.elect("a")
    state = cluster["a"].state
    accepted = AppendAccepted("b", "a", state.term, state.log.last_index)
    state.log.commit = 1
    state.term_start = state.log.last_index + 1
    state.progress["b"].match = 1
    assert "old-term entry withheld" in count_event(state, accepted)
    state.term_start = 1
    assert "old-term entry withheld" not in count_event(state, accepted)


def test_coverage_counts_a_vote_as_late_only_if_granted_in_an_earlier_term() -> None:
    state = state_of()
    state.adopt_term(4)
    state.role = Role.CANDIDATE
    assert count_event(state, VoteResponse("b", "a", 3, granted=True)) == {"late vote ignored"}
    assert count_event(state, VoteResponse("b", "a", 4, granted=True)) == set()
    assert count_event(state, VoteResponse("b", "a", 3, granted=False)) == set()


def test_coverage_counts_refused_votes_by_reason() -> None:
    state = state_of()
    assert count_event(state, VoteRequest("b", "a", 4, 2, 1)) == {"vote rejected: log behind"}
    assert count_event(state, VoteRequest("b", "a", 4, 3, 2)) == set()
    assert count_event(state, VoteRequest("x", "a", 2, 3, 2)) == {
        "candidate with stale term rejected"
    }
    state.vote = "c"
    assert count_event(state, VoteRequest("b", "a", 3, 3, 2)) == {"vote rejected: already voted"}
    state.votes_suppressed_until = 99
    assert count_event(state, VoteRequest("b", "a", 4, 3, 2)) == {
        "vote request ignored: leader is active"
    }
    assert count_event(state, VoteRequest("b", "a", 4, 3, 2, transfer=True)) == {
        "transfer vote while leader is active"
    }


def test_coverage_counts_outdated_snapshots_and_appends_separately() -> None:
    state = state_of(commit=2)
    assert count_event(state, InstallSnapshot("b", "a", 3, Boundary(2, 1, ABC))) == {
        "snapshot discarded as old"
    }
    kept: Counter[str] = Counter()
    ARRIVING[InstallSnapshot](kept, state, InstallSnapshot("b", "a", 3, Boundary(3, 2, ABC)))
    assert kept["snapshot kept the tail of the log"] == 1
    assert count_event(state, AppendRequest("b", "a", 2, 3, 2, (), 2, ())) == {
        "append with stale term rejected"
    }
    assert count_event(state, Heartbeat("b", "a", 3, 9, 1, 0)) == {
        "commit withheld: log not verified"
    }


def test_coverage_counts_a_read_confirmed_by_a_later_heartbeat_as_a_retry() -> None:
    cluster = Cluster("abc", voters="abc")
    cluster.elect("a")
    cluster.run(2 * QUICK.heartbeat_ticks)
    cluster.drop = lambda message: isinstance(message, Heartbeat)
    cluster.read("a")
    cluster.pump("a")
    state = cluster["a"].state
    waiting = state.reads.round
    assert count_event(state, HeartbeatResponse("b", "a", state.term, waiting)) == set()
    assert count_event(state, HeartbeatResponse("b", "a", state.term, waiting + 1)) == {
        "read round retried"
    }


def test_coverage_counts_an_election_during_a_joint_membership_change() -> None:
    """Only the configuration at the time of the election counts, not one appended since."""
    state = state_of(terms=(1,), term=2)
    joint = Configuration(voters=ABC.voters, outgoing=ABC.voters)
    state.configurations._history.append((1, joint))
    state.role = Role.LEADER
    state.term_start = 2
    counts: Counter[str] = Counter()
    markers.count_event(counts, state, RoleChanged(Role.LEADER, 2, "elected"))
    assert counts["elected in a joint change"] == 1
    assert counts["elected with a change not committed"] == 1
    state.configurations._history.append((3, ABC))
    markers.count_event(counts, state, RoleChanged(Role.LEADER, 2, "elected"))
    assert counts["elected in a joint change"] == 2


def test_coverage_counts_a_log_truncation_that_removes_a_configuration() -> None:
    counts: Counter[str] = Counter()
    markers.truncated(counts, entries(1, 1))
    markers.truncated(counts, (Entry(1, 1, EntryKind.CONFIGURATION, b""),))
    assert (counts["logs truncated"], counts["configuration truncated"]) == (2, 1)


@pytest.mark.gate
def test_counting_coverage_does_not_change_a_simulation_run(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    watched = run_seed(3)
    for kind in ARRIVING:
        monkeypatch.setitem(ARRIVING, kind, lambda _counts, _state, _message: None)
    blind = run_seed(3)
    assert (blind.steps, blind.committed) == (watched.steps, watched.committed)
    assert not blind.counts["append with nothing new"]
    assert watched.counts["append with nothing new"]


def test_required_coverage_counts_grow_with_the_number_of_simulation_runs() -> None:
    common, rare = (
        next(marker for marker in MARKERS if marker.common is kind) for kind in (True, False)
    )
    assert [
        markers.minimum(common, schedules)
        for schedules in (99, 100, 50_000, MINIMUM_OF, 10 * MINIMUM_OF)
    ] == [0, 1, 50, MINIMUM, 10 * MINIMUM]
    assert [markers.minimum(rare, schedules) for schedules in (100, 999, 1_000, MINIMUM_OF)] == [
        0,
        0,
        1,
        MINIMUM,
    ]


def test_a_coverage_marker_that_is_hit_too_rarely_is_reported() -> None:
    counts = {marker.name: MINIMUM for marker in MARKERS} | {"read round retried": 99}
    assert markers.missed(counts, MINIMUM_OF) == [("read round retried", 99, MINIMUM)]


def test_coverage_marker_names_are_unique() -> None:
    names = [marker.name for marker in MARKERS]
    assert len(set(names)) == len(names) >= 40
    assert len(set(markers.FAULTS)) == len(markers.FAULTS)
