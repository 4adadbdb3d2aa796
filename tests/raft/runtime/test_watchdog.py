"""Tests that the watchdog distinguishes a blocked state machine from a slow one."""

import time

import pytest

from raft.config import RaftConfig
from raft.runtime.watchdog import Watchdog

CONFIG = RaftConfig()


@pytest.mark.parametrize(
    ("cpu_share", "iops", "is_blocked"),
    [(0, 0, True), (0.001, 0, True), (0.01, 0, False), (0, 0.5, False)],
)
def test_a_long_call_is_stalled_only_without_cpu_use_or_io(
    monkeypatch: pytest.MonkeyPatch, cpu_share: float, iops: float, is_blocked: bool
) -> None:
    """A stall begins at the timeout, doesn't flap while the thread polls, and ends on return."""
    seconds = 0.0
    monkeypatch.setattr(time, "clock_gettime", lambda _: seconds * cpu_share)
    monkeypatch.setattr("raft.runtime.watchdog._read_io_counters", lambda _: int(seconds * iops))
    timeout_ticks = CONFIG.election_ticks + CONFIG.stall_ticks
    watchdog = Watchdog()
    with watchdog.counting_activity():
        watchdog.begin_call()
        for tick in range(10 * CONFIG.stall_ticks):
            seconds += CONFIG.tick_ms / 1000
            watchdog.tick(CONFIG)
            assert watchdog.is_stalled == (is_blocked and tick >= timeout_ticks)
        watchdog.end_call()
        watchdog.tick(CONFIG)
    assert not watchdog.is_stalled


def test_calls_that_keep_returning_are_not_a_stall() -> None:
    """Finishing a batch is progress, however little CPU it took."""
    watchdog = Watchdog()
    for _ in range(3):
        watchdog.begin_call()
        for _ in range(CONFIG.stall_ticks):
            watchdog.tick(CONFIG)
            assert not watchdog.is_stalled
        watchdog.end_call()
