"""A few seeds of the live settings model. ``python -m tests.tools live-model`` runs more."""

import subprocess
import sys

import pytest

from tests.tools.__main__ import TOP

pytestmark = [pytest.mark.processes, pytest.mark.gate, pytest.mark.timeout(600)]


def test_every_process_runs_the_latest_valid_stored_values() -> None:
    command = [sys.executable, "-m", "tests.tools", "live-model", "--start", "1", "--count", "8"]
    subprocess.run(command, cwd=TOP, stdin=subprocess.DEVNULL, check=True)
