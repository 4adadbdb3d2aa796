"""What the checkers know of one node's present life: its log, its term and vote, and how far it has
committed and applied, as its Ready values say.
"""

from raft.core.model import Boundary, Configuration, Entry, HardState


class Shadow:
    """See the module's docstring."""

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
        """Since the last Ready: each commit index, and the configurations that its entries may be
        counted by.
        """
        self.applied = 0
        self.led = 0
        """The term it leads, as of its last Ready; 0 when it does not."""
        self.matches: dict[str, int] = {}
        """While it leads: what it believes of each follower."""

    @property
    def last_index(self) -> int:
        """Index of the last entry."""
        return self.boundary.index + len(self.entries)

    def term_at(self, index: int) -> int | None:
        """Term of an entry; None when it is not held."""
        offset = index - self.boundary.index
        if offset <= 0:
            return self.boundary.term if offset == 0 else None
        return self.entries[offset - 1].term if offset <= len(self.entries) else None
