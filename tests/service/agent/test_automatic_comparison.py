"""When the leader compares the replicas, and what it reports."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

from raft import PeerContact
from raft.errors import NotLeader
from service.agent.integrity import automatic_comparison
from service.agent.integrity.automatic_comparison import AutomaticComparison
from service.domain.results import WriteResult, encode


class Leader:
    """A fake Raft server with a manual clock and scripted verdicts."""

    def __init__(self, *verdicts: str) -> None:
        self.now = 0
        self.leads = True
        self.members = ["n1", "n2"]
        self.verdicts = iter(verdicts)
        self.started: list[int] = []
        self.comparison = AutomaticComparison(self.gather, lambda: self.now)

    def status(self) -> SimpleNamespace:
        """Return the membership."""
        return SimpleNamespace(configuration=SimpleNamespace(members=self.members))

    async def propose(self, _commands: list[bytes]) -> tuple[bytes]:
        """Record the start of a comparison."""
        if not self.leads:
            raise NotLeader
        self.started.append(self.now)
        return (encode(WriteResult(ok=True, index=40)),)

    async def gather(self, index: int) -> dict[str, Any]:
        """Return the next verdict."""
        nodes = [{"name": "n1", "sha256": "aa"}, {"name": "n2", "sha256": "", "stage": "missed"}]
        return {"index": index, "verdict": next(self.verdicts, "equal"), "nodes": nodes}

    def step_at(self, *times: int) -> list[int]:
        """Run a step at each time, and return the start times of all comparisons so far."""
        for now in times:
            self.now = now
            asyncio.run(self.comparison.step(cast("Any", self)))
        return self.started


def test_replicas_are_compared_after_startup_and_then_hourly() -> None:
    """Neither a restart nor an election delays the comparison by another hour."""
    assert Leader().step_at(29, 30, 3629, 3630) == [30, 3630]
    assert Leader().step_at(900) == [900]


@pytest.mark.parametrize(
    ("verdict", "differences", "next_start", "message"),
    [
        ("equal", 0, 3630, "all replicas match at index 40"),
        ("different", 1, 630, "replicas differ at index 40 (scheduled): n1: aa, n2: missed"),
        ("incomplete", 0, 630, "incomplete at index 40 (scheduled): n1: aa, n2: missed"),
    ],
)
def test_only_a_mismatch_raises_the_alert(
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    *,
    verdict: str,
    differences: int,
    next_start: int,
    message: str,
) -> None:
    """Anything short of a full match is retried early."""
    monkeypatch.setattr(automatic_comparison, "POLL_SECONDS", 0)
    caplog.set_level("INFO")
    leader = Leader("computing", verdict)
    assert leader.step_at(30, 629, 630, 3630) == [30, next_start]
    assert leader.comparison.metrics == {"state_differences_total": differences}
    assert message in caplog.text


def test_snapshots_trigger_at_most_one_comparison_a_minute() -> None:
    """A request within that minute is delayed, not dropped."""
    leader = Leader()
    for now, state in enumerate(("probe", "snapshot", "snapshot")):
        leader.comparison.observe(PeerContact(peer="n2", state=state))
        leader.step_at(now)
    assert leader.step_at(60, 61, 200) == [1, 61]


def test_request_survives_losing_leadership() -> None:
    """The node compares the replicas when it's elected again."""
    leader = Leader()
    leader.comparison.request("a command failed")
    leader.leads = False
    with pytest.raises(NotLeader):
        leader.step_at(1)
    leader.leads = True
    assert leader.step_at(2) == [2]


def test_comparison_waits_for_a_second_member() -> None:
    """A single node has nothing to compare with."""
    leader = Leader()
    leader.members = ["n1"]
    assert leader.step_at(31) == []
    leader.members.append("n2")
    assert leader.step_at(32) == [32]
