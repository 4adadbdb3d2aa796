"""Tests for Raft message validation."""

from collections.abc import Callable

import pytest

from raft.core import messages
from raft.core.messages import AppendRequest, Heartbeat, InstallSnapshot, Message, VoteRequest
from raft.core.model import Boundary, Position
from raft.errors import MalformedMessage
from raft.testing.scripts.cluster import append_request, entries


@pytest.mark.parametrize(
    "build",
    [
        lambda: VoteRequest("", "b", 1, 0, 0),
        lambda: VoteRequest("a", "", 1, 0, 0),
        lambda: VoteRequest("a", "a", 1, 0, 0),
        lambda: Heartbeat("a", "b", -1, 0, 0, 0),
        lambda: Heartbeat("a", "b", 1, 0, 0, messages.LEASE_MS_MAX + 1),
        lambda: AppendRequest("a", "b", 1, 0, 0, entries(1), 0, labels=()),
        lambda: AppendRequest("a", "b", 1, -1, 0, (), 0, ()),
        lambda: AppendRequest("a", "b", 1, 0, -1, (), 0, ()),
        lambda: AppendRequest("a", "b", 1, 0, 0, (), -1, ()),
        lambda: append_request("a", "b", 3, 0, 0, entries(1, first=2), 0),
        lambda: append_request("a", "b", 3, 0, 0, entries(2, 1), 0),
        lambda: append_request("a", "b", 3, 4, 2, entries(1, first=5), 0),
        lambda: append_request("a", "b", 3, 0, 0, entries(4), 0),
        lambda: AppendRequest("a", "b", 3, 4, 5, (), 0, ()),
        lambda: InstallSnapshot("a", "b", 3, Boundary(0, 0)),
        lambda: InstallSnapshot("a", "b", 3, Boundary(4, -1)),
        lambda: InstallSnapshot("a", "b", 3, Boundary(4, 4)),
        lambda: messages.PositionNotice("a", "b", 3, (Position("b", 4, 1),)),
    ],
)
def test_a_message_with_invalid_fields_cannot_be_created(build: Callable[[], Message]) -> None:
    with pytest.raises(MalformedMessage):
        build()


def test_the_message_union_lists_every_message_class() -> None:
    found = {
        value
        for value in vars(messages).values()
        if isinstance(value, type)
        and issubclass(value, messages._Base)
        and value is not messages._Base
    }
    assert found == set(Message.__args__)
    assert set(messages.CONTROL) < found
