"""Tests for the check that a majority keeps committing during faults."""

from unittest.mock import Mock

import pytest

from tests.tools.chaos import liveness
from tests.tools.chaos.connection import Answer, Outcome
from tests.tools.chaos.record import Fault, Guarantee
from tests.tools.chaos.run import Run

NODES = ("node1", "node2", "node3")


def fault(kind: str, *nodes: str) -> Fault:
    return Fault(kind, "", "", list(nodes), episode=0, began=0)


def checked(faults: list[Fault], statuses: dict[str, int]) -> tuple[Run, set[str]]:
    """Run the check in virtual time, and return the nodes that it asked.

    :param statuses: the response to every request, by method.
    """
    run = Run(dict.fromkeys(NODES, ""), seed=1)
    asked = []

    def send(method: str, _path: str, _body: bytes = b"", *, node: str) -> Answer:
        asked.append(node)
        return Answer("liveness", node, 0, 0, Outcome.UNKNOWN, statuses[method])

    run.now = lambda: len(asked)
    run.connect = lambda _client: Mock(send=send)
    liveness.check(run, faults)
    return run, set(asked)


def test_a_slow_majority_that_never_commits_is_a_violation() -> None:
    faults = [fault("kill", "node1"), fault("slow-disk", "node2"), fault("kill-redis", "redis")]
    run, asked = checked(faults, {"PUT": 500, "GET": 404})
    assert [violation.promise for violation in run.record.violations] == [Guarantee.LIVENESS]
    assert asked == {"node2", "node3"}


@pytest.mark.parametrize("statuses", [{"PUT": 200}, {"PUT": 0, "GET": 200}])
def test_a_write_counts_if_it_is_acknowledged_or_can_be_read(statuses: dict[str, int]) -> None:
    run, _ = checked([fault("kill", "node1")], statuses)
    assert (run.record.violations, run.record.checked) == ([], {"LIVENESS": 1})


def test_a_minority_is_not_expected_to_commit() -> None:
    run, asked = checked([fault("kill", "node1"), fault("one-way", "node2")], {})
    assert (run.record.violations, run.record.checked, asked) == ([], {}, set())
