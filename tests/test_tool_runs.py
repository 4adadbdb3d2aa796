"""Runs the standalone test tools as part of ``make test-all``."""

import subprocess
import sys

import pytest

from tests.tools.__main__ import TOP

pytestmark = [pytest.mark.slow, pytest.mark.processes, pytest.mark.timeout(7200)]

# Seeds are fixed so that failures point to the change under test, except in chaos, which picks and
# prints a new seed.
COMMANDS = [
    "chaos --minutes 2",
    "crashes --images 500 --seed 1",
    "differential --operations 4000 --jobs 1 --seed 1",
    "explore --states 200000",
    "fuzz-cluster --inputs 10000 --seed 1",
    "fuzz-http --requests 15000 --seed 1",
    "fuzz-runtime --start 1 --count 100",
    "live-model --start 1 --count 100",
    "outages --quick",
    "patroni --quick",
    "raft-wheel",
    "test-image",
    "upgrade",
]


@pytest.mark.parametrize("command", COMMANDS, ids=lambda command: command.split()[0])
def test_tool_finds_no_problems(command: str) -> None:
    argv = [sys.executable, "-m", "tests.tools", *command.split()]
    subprocess.run(argv, cwd=TOP, stdin=subprocess.DEVNULL, check=True)
