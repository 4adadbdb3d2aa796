"""Chooses which skipped revisions to try, so that a mistake doesn't hold back earlier writes."""

from dataclasses import dataclass

_RECENT_REVISIONS = 5
"""How many skipped revisions to try one by one. Bisecting could jump over a short valid stretch."""


@dataclass
class Search:
    """A search for the last good revision between two indexes.

    Once it has found one, it only tries later ones, so an application never goes backward.
    """

    good: int
    bad: int
    attempts: int = 0

    @property
    def is_over(self) -> bool:
        """Whether there's nothing left to try."""
        return self.bad - self.good <= 1

    @property
    def index(self) -> int:
        """The index at which to read the keys next."""
        is_recent = self.attempts < _RECENT_REVISIONS
        return self.bad - 1 if is_recent else (self.good + self.bad) // 2

    def record(self, revision: int, *, is_good: bool) -> None:
        """Narrow the search, given the revision that was found at :attr:`index`."""
        if is_good:
            self.good = self.index
        else:
            self.bad = revision
        self.attempts += 1
