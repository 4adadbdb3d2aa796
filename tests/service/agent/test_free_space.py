"""When each member rewrites its state file to reclaim free space."""

from types import SimpleNamespace
from typing import Any

import pytest

from service.agent.integrity.free_space import ReclaimSchedule, Usage
from service.agent.integrity.full_disk import MIB

WASTEFUL = Usage(used_bytes=80 * MIB, free_bytes=40 * MIB)


def first_turn(node_id: str, samples: list[Usage]) -> int | None:
    """Return the second in which a member starts its rewrite, given one sample per second."""
    members = [SimpleNamespace(id=name) for name in ("n1", "n2", "n3")]
    status: Any = SimpleNamespace(
        node_id=node_id, leader="n1", configuration=SimpleNamespace(members=members)
    )
    schedule = ReclaimSchedule()
    turns = (now for now, usage in enumerate(samples) if schedule.take_turn(usage, status, now))
    return next(turns, None)


def test_members_take_turns_with_the_leader_last() -> None:
    """Copying 80 MiB gets a 15-second slot."""
    assert [first_turn(name, [WASTEFUL] * 60) for name in ("n2", "n3", "n1")] == [2, 17, 32]


@pytest.mark.parametrize("usage", [Usage(MIB, 15 * MIB), Usage(1000 * MIB, 499 * MIB)])
def test_small_gains_do_not_cause_a_rewrite(usage: Usage) -> None:
    """Both the absolute and the relative threshold must be met."""
    assert first_turn("n2", [usage] * 600) is None


def test_quickly_reused_pages_do_not_cause_a_rewrite() -> None:
    """The wait starts over whenever the file fills up again."""
    assert first_turn("n2", [WASTEFUL, Usage(120 * MIB, 0)] * 30) is None
