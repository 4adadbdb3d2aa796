"""Tests that a forged or corrupt message can't exhaust the range of terms or indexes."""

import pytest

from raft.core.log import INDEX_JUMP_MAX
from raft.core.messages import AppendRequest, Heartbeat, InstallSnapshot, VoteRequest
from raft.core.model import NUMBER_MAX, Boundary
from raft.core.reception import TERM_JUMP_MAX
from raft.errors import ImplausibleJump, MalformedMessage
from raft.testing.scripts.cluster import Cluster


def led() -> Cluster:
    """Return a three-node cluster led by ``a``."""
    cluster = Cluster("abc")
    cluster.elect("a")
    return cluster


def test_a_term_far_ahead_is_refused() -> None:
    node = led()["b"]
    for message in (
        Heartbeat("c", "b", 2 + TERM_JUMP_MAX, 0, 1, 0),
        VoteRequest("c", "b", 2**61, 9, 1, transfer=True),
    ):
        with pytest.raises(ImplausibleJump, match=f"term {message.term} of a .* from c .* term 1$"):
            node.step(message)
    assert (node.term, node.leader) == (1, "a")
    node.step(Heartbeat("c", "b", 1 + TERM_JUMP_MAX, 0, 1, 0))
    assert (node.term, node.leader) == (1 + TERM_JUMP_MAX, "c")


def test_a_new_node_accepts_the_term_of_its_leader() -> None:
    """A new node has no term of its own to check plausibility against."""
    cluster = led()
    cluster.add_server("d", first=Boundary())
    cluster["d"].step(Heartbeat("a", "d", 3 * TERM_JUMP_MAX, 0, 1, 0))
    assert cluster["d"].term == 3 * TERM_JUMP_MAX


def test_a_snapshot_with_an_implausibly_high_index_is_refused() -> None:
    node = led()["b"]
    boundary = Boundary(node.last_index + INDEX_JUMP_MAX + 1, 1, node.configuration)
    with pytest.raises(ImplausibleJump, match=f"snapshot of index {boundary.index} from a"):
        node.step(InstallSnapshot("a", "b", 1, boundary))
    assert node.installing is None


def test_a_message_with_an_impossibly_high_index_is_refused() -> None:
    with pytest.raises(MalformedMessage, match=f"follows entry {NUMBER_MAX}"):
        AppendRequest("a", "b", 1, NUMBER_MAX, 1, (), 0, ())
