"""*Receipts*, the responses to instance reports, which deliver new values to canaries."""

from collections.abc import Callable
from typing import Annotated, NotRequired, TypedDict

from service.api.openapi.annotations import note
from service.api.services import Services
from service.features.instances.model import Report


class NewKey(TypedDict):
    """A key that a rollout changes."""

    Key: str
    New: Annotated[bytes | None, note("Null deletes the key.")]
    Flags: NotRequired[Annotated[int, note("Omitted if 0.")]]


class Candidate(TypedDict, total=False):
    """The change that a canary should apply."""

    Rollout: str
    Base: Annotated[int, note("Apply Keys on top of values read at this index or later.")]
    First: Annotated[bool, note("Present if the instance is its group's first canary.")]
    Keys: Annotated[list[NewKey], note("Omitted if the report already names this rollout.")]


class Receipt(TypedDict, total=False):
    """The response to a report."""

    Index: Annotated[int, note("Ignore this response if an earlier one had a higher index.")]
    Next: Annotated[float, note("Send the next report within this many seconds.")]
    Trial: Candidate
    Ahead: Annotated[int, note("With WantsPlace, the batches that have to restart first.")]
    Unreachable: Annotated[int, note("With Ahead, how many nodes' reports are missing.")]


Receipts = Callable[[Report], Receipt]


class ReceiptSource:
    """The hook that creates the responses to client reports. By default, they are empty.

    :ivar prepare: called once per batch of reports; returns a function from report to response.
    """

    def __init__(self, _shared: Services) -> None:
        self.prepare: Callable[[], Receipts] = lambda: lambda _report: {}
