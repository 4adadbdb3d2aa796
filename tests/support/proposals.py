"""A helper for unit tests of a Raft node's pending proposals."""

from raft.runtime.proposals import Proposals
from raft.testing.scripts.cluster import Cluster


def untraced_proposals() -> Proposals:
    """Return the proposals of a node whose leader doesn't label forwarded batches."""
    return Proposals(Cluster("a")["a"], grace_seconds=1.0)
