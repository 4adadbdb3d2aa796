"""No command's memory use grows with the data that it touches.

Run ``python -m tests.tools worst-commands`` to apply them all at full size.
"""

import tracemalloc
from contextlib import closing
from pathlib import Path
from typing import get_args

import pytest

from service.domain import commands
from service.domain.commands import Command
from tests.service.features.history.test_memory import growing_less_than
from tests.tools.worst_commands import scenarios
from tests.tools.worst_commands.main import measure
from tests.tools.worst_commands.scenarios import MIB, NAME_BYTES, SCENARIOS, VALUE_BYTES, State

SIZE_MIB = 40
KEYS = [b"f/%d" % number for number in range(SIZE_MIB * MIB // VALUE_BYTES)]


@pytest.mark.gate
@pytest.mark.parametrize(
    "kind", [commands.SessionDestroy, commands.RestoreCommit, commands.ReapTokens]
)
def test_a_command_does_not_hold_all_the_values_that_it_touches(tmp_path: Path, kind: type) -> None:
    with closing(State(tmp_path, SIZE_MIB * MIB)) as state:
        steps = {
            commands.SessionDestroy: scenarios.end_sessions(state, KEYS, bytes(VALUE_BYTES)),
            commands.RestoreCommit: scenarios.restore(state, KEYS, bytes(VALUE_BYTES), ["only"]),
            commands.ReapTokens: scenarios.identities(state),
        }[kind]
        while not isinstance(command := next(steps), kind):
            state.apply([command])
        with growing_less_than(SIZE_MIB * 3 // 4):
            state.apply([command], age_ms=0)


@pytest.mark.gate
def test_ending_a_session_does_not_hold_all_the_names_that_it_locked(tmp_path: Path) -> None:
    size = 16 * MIB
    keys = [(b"%d" % number).ljust(NAME_BYTES) for number in range(size // NAME_BYTES)]
    with closing(State(tmp_path, size)) as state:
        for command in scenarios.end_sessions(state, keys, b""):
            state.node.machine.take_changes()
            tracemalloc.start()
            state.apply([command], age_ms=0)
            _, peak_bytes = tracemalloc.get_traced_memory()
            tracemalloc.stop()
            assert peak_bytes < size
            assert state.node.machine.take_changes().everything
        assert state.node.reader.totals().keys == 0


@pytest.mark.slow
def test_every_kind_of_command_has_a_worst_case_that_is_accepted() -> None:
    """If this fails for a new command, add it to ``tests/tools/worst_commands/scenarios.py``."""
    costs = [cost for name in SCENARIOS for cost in measure(name, mib=2)]
    assert [cost for cost in costs if not cost.is_applied] == []
    assert {cost.command for cost in costs} == set(get_args(Command))
