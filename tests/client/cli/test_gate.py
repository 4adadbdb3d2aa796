"""How ``kvorum gate`` turns the runs of its command into verdicts."""

from unittest.mock import Mock

import pytest

from kvorum.cli.changes.gate_command import _Gate

STEP = {"Rollout": "8", "Trying": ["a b", "c"], "Others": [], "StepStarted": 17}


def verdict(*scripts: str, timeout: float = 60) -> tuple[bool, bool, str]:
    """Judge once with each script. Return whether the gate passes or fails, and its line."""
    gate = _Gate(Mock(call=Mock(return_value=[STEP])), "errors", "app", (), 1, timeout)
    for script in scripts:
        gate.command = "sh", "-c", script
        gate._judge()
    (found,) = gate._report("")["Verdicts"]
    return "Passed" in found, found["Failed"], found["Output"]


@pytest.mark.parametrize(
    ("scripts", "expected"),
    [
        (['echo "$KVORUM_TRYING,$KVORUM_OTHERS,$KVORUM_STEP_STARTED"'], (True, False, "c,,17")),
        (["seq 9999; echo bad >&2; exit 1", "true"], (False, True, "bad")),
        (["true", "exit 2"], (False, False, "")),
        (["kill -HUP $$; exit 2"], (False, False, "")),
    ],
)
def test_the_last_run_decides_unless_one_has_failed(scripts: list[str], expected: object) -> None:
    """Only the exit codes 0 and 1 pass or fail."""
    assert verdict(*scripts) == expected


def test_a_command_that_hangs_neither_passes_nor_fails() -> None:
    """The command is killed."""
    assert verdict("sleep 600", timeout=0.1) == (False, False, "the command was killed after 0.1 s")
