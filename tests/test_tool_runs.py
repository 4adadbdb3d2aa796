"""Runs the standalone test tools as part of ``make test-all``."""

import subprocess
import sys

import pytest

from tests.tools.__main__ import TOP

pytestmark = [pytest.mark.slow, pytest.mark.processes, pytest.mark.timeout(7200)]

# Seeds are fixed so that failures point to the change under test.
COMMANDS = [
    "crashes --images 500 --seed 1",
    "differential --operations 4000 --jobs 1 --seed 1",
    "fuzz-cluster --inputs 10000 --seed 1",
    "fuzz-http --requests 15000 --seed 1",
    "patroni --quick",
    "raft-wheel",
    pytest.param("test-image", marks=pytest.mark.docker),
    # Each half installs its own releases, so they can run at the same time.
    pytest.param("upgrade --scenario young --scenario leader-kill", id="upgrade-last"),
    pytest.param(
        "upgrade --scenario old-log --scenario skipped-release --scenario full-history"
        " --history-mib 32",
        id="upgrade-oldest",
    ),
    # A release runs these for longer.
    pytest.param("chaos --minutes 2", marks=[pytest.mark.weekly, pytest.mark.docker]),
    pytest.param("explore --states 200000", marks=pytest.mark.weekly),
    pytest.param("fuzz-runtime --start 1 --count 100", marks=pytest.mark.weekly),
    pytest.param("live-model --start 1 --count 100", marks=pytest.mark.weekly),
    pytest.param("outages --quick", marks=pytest.mark.weekly),
]


@pytest.mark.parametrize("command", COMMANDS, ids=lambda command: command.split()[0])
def test_tool_finds_no_problems(command: str) -> None:
    argv = [sys.executable, "-m", "tests.tools", *command.split()]
    subprocess.run(argv, cwd=TOP, stdin=subprocess.DEVNULL, check=True)
