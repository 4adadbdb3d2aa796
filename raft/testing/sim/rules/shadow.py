"""A separate copy of each node's log, term and vote, against which the safety rules check
the node.
"""

from raft.core.model import Boundary, Configuration, Entry, HardState


class Shadow:
    """A separate copy of one node's log, term, vote, and commit and applied indexes. The
    simulator's safety checks compare the node with this copy.
    """

    __slots__ = (
        "applied",
        "boundary",
        "commit",
        "commits",
        "entries",
        "hard_state",
        "led",
        "matches",
        "term",
    )

    def __init__(self) -> None:
        self.boundary = Boundary()
        self.entries: list[Entry] = []
        self.hard_state = HardState()
        self.term = 0
        self.commit = 0
        self.commits: list[tuple[int, tuple[Configuration, ...]]] = []
        """Each commit index since the last Ready, with the configurations whose quorums may count
        for it.
        """
        self.applied = 0
        self.led = 0
        """The term it leads, as of its last Ready; 0 when it does not."""
        self.matches: dict[str, int] = {}
        """While the node leads: its match index for each follower."""

    @property
    def last_index(self) -> int:
        """The index of the last entry in this copy of the node's log."""
        return self.boundary.index + len(self.entries)

    def term_at(self, index: int) -> int | None:
        """The term of the entry at ``index``; None if this copy of the log does not have it."""
        offset = index - self.boundary.index
        if offset <= 0:
            return self.boundary.term if offset == 0 else None
        return self.entries[offset - 1].term if offset <= len(self.entries) else None
