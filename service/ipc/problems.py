"""The form in which kvorum's own routes and its agents report errors (RFC 9457)."""

from dataclasses import dataclass, field
from typing import Any

TYPE_PREFIX = "urn:kvorum:problem:"


@dataclass(frozen=True)
class ProblemType:
    """A type of API error (RFC 9457), with its HTTP status and title. Types are compared only by
    name, because a title can differ between versions.
    """

    name: str
    status: int = field(compare=False)
    title: str = field(compare=False)

    def document(self, detail: str, outcome: str) -> dict[str, Any]:
        """Create the JSON object for one such error."""
        kind = {"type": TYPE_PREFIX + self.name, "title": self.title, "status": self.status}
        return kind | {"detail": detail, "outcome": outcome}
