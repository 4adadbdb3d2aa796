"""Tests for the order of steps in a driver loop iteration. ``Driver._turn`` explains the order."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from raft.runtime.driver import Driver
from raft.testing.servers import Servers

PAIRS = (
    ("ask for reads", "take the Ready"),
    ("note what is known in advance", "publish the lease"),
    ("publish the lease", "send"),
    ("publish the lease", "tell results"),
    ("note the time of the round", "send"),
    ("send", "write to the disk"),
    ("give batches their place", "tell results"),
)


def record(driver: Driver) -> list[list[str]]:
    """Start recording the steps of each iteration."""
    turns: list[list[str]] = [[]]

    def noted(name: str, step: Callable[..., Any]) -> Callable[..., Any]:
        def noting(*arguments: Any, **named: Any) -> Any:
            turns[-1].append(name)
            return step(*arguments, **named)

        return noting

    def turn() -> None:
        turns.append([])
        plain_turn()
        turns.append([])  # for what happens between turns

    plain_turn = driver._turn
    steps: dict[str, tuple[Any, str]] = {
        "ask for reads": (driver.reads, "request_index"),
        "take the Ready": (driver.node, "ready"),
        "note what is known in advance": (driver.proposals, "predict_results"),
        "publish the lease": (driver._lease, "publish"),
        "note the time of the round": (driver._lease, "sending"),
        "send": (driver._transport, "send"),
        "write to the disk": (driver._persister, "handle"),
        "give batches their place": (driver.proposals, "appended"),
        "tell results": (driver.proposals, "deliver_predicted_results"),
    }
    for name, (owner, step) in steps.items():
        setattr(owner, step, noted(name, getattr(owner, step)))
    driver._turn = turn  # type: ignore[method-assign]  # test spy
    return turns


@pytest.mark.parametrize(("first", "second"), PAIRS)
async def test_each_driver_loop_iteration_runs_its_steps_in_dependency_order(
    first: str, second: str
) -> None:
    async with Servers("abc") as servers:
        leader = servers[await servers.wait_for_leader()]
        turns = record(leader.driver)
        for number in range(5):
            await asyncio.gather(leader.propose([b"%d" % number]), leader.barrier())
        both = [steps for steps in turns if first in steps and second in steps]
        assert both
        for steps in both:
            last = len(steps) - 1 - steps[::-1].index(first)
            assert last < steps.index(second), steps
