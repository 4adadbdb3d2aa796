"""Tests for the fault schedule and the injected bugs."""

import ast
from collections import Counter
from itertools import islice

import pytest

from tests.support.containers import TOP
from tests.tools.chaos.faults import KINDS
from tests.tools.chaos.planted import BUGS, Bug
from tests.tools.chaos.record import Guarantee
from tests.tools.chaos.schedule import LEADER, Planned, episodes

LOSE_A_VOTE = {"members", "wiped-disk", "deleted-data", "older-copy"}


def plan(seed: int, nodes: int = 3) -> list[list[Planned]]:
    """Return about two hours' worth of episodes."""
    return list(islice(episodes(seed, list(KINDS.values()), nodes), 500))


def test_the_same_seed_gives_the_same_fault_schedule() -> None:
    assert plan(1) == plan(1) != plan(2)


@pytest.mark.parametrize("seed", [1, 2, 20659])
def test_a_default_run_starts_by_killing_the_leader(seed: int) -> None:
    """Even the shortest run includes a failover."""
    assert [(fault.kind.name, fault.victim) for fault in plan(seed)[0]] == [("kill", LEADER)]


def test_the_leader_is_not_killed_when_only_other_faults_are_selected() -> None:
    """``--faults`` also applies to the first episode."""
    assert [fault.kind.name for fault in next(episodes(1, [KINDS["pause"]], 3))] == ["pause"]


@pytest.mark.parametrize("nodes", [3, 5])
def test_all_kinds_of_faults_occur_equally_often_and_hit_every_node(nodes: int) -> None:
    """A long enough run covers every fault type, both alone and combined with others."""
    faults = [fault for episode in plan(1, nodes)[1:] for fault in episode]
    counts = Counter(fault.kind.name for fault in faults)
    assert counts.keys() == KINDS.keys()
    assert max(counts.values()) - min(counts.values()) <= 1
    assert {fault.victim for fault in faults} == set(range(nodes))
    assert {len(episode) for episode in plan(1, nodes)} == {1, 2, 3}


def test_simultaneous_faults_never_exceed_what_the_cluster_must_tolerate() -> None:
    """At most one node loses its vote, and a disk is only rolled back while its peers are healthy.

    See docs/design/raft.md.
    """
    for episode in plan(1):
        names = {fault.kind.name for fault in episode}
        assert len(names & LOSE_A_VOTE) <= 1
        assert "older-copy" not in names or len(episode) == 1


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_each_planted_bug_still_applies_to_the_source(bug: Bug) -> None:
    """The target code still exists, and the patched file is valid Python."""
    assert (TOP / bug.path).read_text().count(bug.before) == 1
    assert ast.parse(bug.source())
    assert set(bug.faults.split(",")) <= KINDS.keys()


def test_each_checked_guarantee_has_a_planted_bug_that_violates_it() -> None:
    """This demonstrates that every checker can fail."""
    assert {bug.promise for bug in BUGS} == set(Guarantee)
