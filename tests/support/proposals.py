"""A helper for unit tests of a Raft node's pending proposals."""

from raft.runtime.proposals import Proposals
from raft.testing.scripts.cluster import Cluster


def untraced_proposals() -> Proposals:
    """Return the proposals of a node that can't find its forwarded batches in the log."""
    proposals = Proposals(Cluster("a")["a"], grace_seconds=1.0)
    proposals.tracer.begin = lambda _context: None  # as if a snapshot had ended each trace
    return proposals
