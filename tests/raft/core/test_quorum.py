"""Tests that compare quorum calculations with a brute-force implementation."""

from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from itertools import combinations, product

import pytest

from raft.core.quorum import (
    INFINITY,
    VoteResult,
    is_quorum,
    joint_quorum_value,
    joint_vote,
    majority,
    quorum_value,
    vote,
)

IDS = "abcdefg"


@cache
def naive_majorities(voters: Sequence[str]) -> list[set[str]]:
    """Enumerate every subset that contains more than half of the voters."""
    return [
        set(some)
        for size in range(len(voters) + 1)
        for some in combinations(voters, size)
        if 2 * size > len(voters)
    ]


def naive_agreed(voters: Sequence[str], reached: Mapping[str, int]) -> int:
    """Return the highest value reached by every member of some majority."""
    if not voters:
        return INFINITY
    return max(min(reached[voter] for voter in some) for some in naive_majorities(voters))


def naive_vote(voters: Sequence[str], votes: Mapping[str, bool]) -> VoteResult:
    """Tally a vote: won if a majority granted it, and lost if no majority still can."""
    if not voters:
        return VoteResult.WON
    majorities = naive_majorities(voters)
    if any(all(votes.get(voter) is True for voter in some) for some in majorities):
        return VoteResult.WON
    if all(any(votes.get(voter) is False for voter in some) for some in majorities):
        return VoteResult.LOST
    return VoteResult.PENDING


def pairs_of_groups(ids: str) -> Iterator[tuple[tuple[str, ...], tuple[str, ...]]]:
    """Enumerate all pairs of voter sets, including empty sets."""
    groups = [some for size in range(len(ids) + 1) for some in combinations(ids, size)]
    return product(groups, groups)


@pytest.mark.gate
@pytest.mark.parametrize("count", range(1, 8))
def test_the_commit_index_agrees_with_brute_force(count: int) -> None:
    voters = IDS[:count]
    values = 3 if count > 5 else count + 1
    checked = 0
    for vector in product(range(values), repeat=count):
        reached = dict(zip(voters, vector, strict=True))
        assert quorum_value(voters, reached.__getitem__) == naive_agreed(voters, reached), reached
        checked += 1
    assert checked == values**count


@pytest.mark.parametrize("count", range(1, 8))
def test_the_result_of_a_vote_agrees_with_brute_force(count: int) -> None:
    voters = IDS[:count]
    for answers in product((True, False, None), repeat=count):
        votes = {
            voter: answer
            for voter, answer in zip(voters, answers, strict=True)
            if answer is not None
        }
        assert vote(voters, votes) is naive_vote(voters, votes), votes
        assert is_quorum(voters, (), (voter for voter in voters if votes.get(voter))) is (
            naive_vote(voters, votes) is VoteResult.WON
        )


@pytest.mark.gate
def test_a_joint_quorum_needs_both_majorities_for_all_sets_of_up_to_four_voters() -> None:
    ids = IDS[:4]
    for incoming, outgoing in pairs_of_groups(ids):
        for vector in product(range(3), repeat=len(ids)):
            reached = dict(zip(ids, vector, strict=True))
            expected = min(naive_agreed(incoming, reached), naive_agreed(outgoing, reached))
            assert joint_quorum_value(incoming, outgoing, reached.__getitem__) == expected
        for answers in product((True, False, None), repeat=len(ids)):
            votes = {
                voter: answer
                for voter, answer in zip(ids, answers, strict=True)
                if answer is not None
            }
            halves = (naive_vote(incoming, votes), naive_vote(outgoing, votes))
            if VoteResult.LOST in halves:
                expected_vote = VoteResult.LOST
            else:
                expected_vote = (
                    VoteResult.WON if set(halves) == {VoteResult.WON} else VoteResult.PENDING
                )
            assert joint_vote(incoming, outgoing, votes) is expected_vote, (
                incoming,
                outgoing,
                votes,
            )


@pytest.mark.gate
@pytest.mark.parametrize("count", range(1, 7))
def test_a_joint_quorum_needs_both_majorities_for_every_split_of_six_voters(count: int) -> None:
    """Up to renaming, these splits cover every pair of configurations with at most six IDs."""
    ids = IDS[:count]
    for first, last in combinations(range(count + 2), 2):
        # Voters before ``first`` are only in the new set, and those after ``last`` only in the old.
        incoming = ids[: last - 1]
        outgoing = ids[first:]
        new = naive_majorities(incoming)
        old = naive_majorities(outgoing)
        for answers in product((True, False, None), repeat=count):
            votes = {
                voter: answer
                for voter, answer in zip(ids, answers, strict=True)
                if answer is not None
            }
            granted = {voter for voter in votes if votes[voter]}
            refused = set(votes) - granted
            won = (not incoming or any(some <= granted for some in new)) and (
                not outgoing or any(some <= granted for some in old)
            )
            lost = (incoming and all(some & refused for some in new)) or (
                outgoing and all(some & refused for some in old)
            )
            expected = VoteResult.WON if won else VoteResult.LOST if lost else VoteResult.PENDING
            assert joint_vote(incoming, outgoing, votes) is expected, (incoming, outgoing, votes)
            assert is_quorum(incoming, outgoing, granted) is won
            value = joint_quorum_value(
                incoming,
                outgoing,
                lambda voter: int(voter in granted),  # noqa: B023  # called at once
            )
            assert (value >= 1) is won


def test_majorities_overlap_if_configurations_differ_by_one_voter() -> None:
    """This is what makes single-server membership changes safe."""
    for count in range(1, 7):
        before, after = IDS[:count], IDS[: count + 1]
        assert all(
            majority & other
            for majority in naive_majorities(before)
            for other in naive_majorities(after)
        )
        assert majority(count) == min(map(len, naive_majorities(before)))


def test_an_empty_voter_set_always_counts_as_having_a_quorum() -> None:
    """This lets non-joint configurations use the same code as joint ones."""
    assert quorum_value((), lambda _: 0) == INFINITY
    assert vote((), {}) is VoteResult.WON
    assert is_quorum("a", "", ["a"])


def test_votes_of_non_members_do_not_count() -> None:
    assert vote("abc", {"a": True, "x": True, "y": True}) is VoteResult.PENDING
    assert vote("abc", {"a": True, "x": False, "y": False}) is VoteResult.PENDING
