"""A failed command is counted and triggers a replica comparison."""

import pytest

from service.agent.integrity.failed_commands import FailedCommands
from service.domain.results import CommandFailed


def test_failed_command_requests_a_comparison(caplog: pytest.LogCaptureFixture) -> None:
    failures = FailedCommands()
    comparisons: list[str] = []
    failures.compare = comparisons.append
    failures.record(CommandFailed(7, "taken"))
    assert comparisons == ["the command at index 7 failed"]
    assert "the command at index 7 failed and changed nothing: taken" in caplog.text
    assert failures.metrics == {"commands_failed_total": 1, "commands_failed_last_index": 7}
