"""Follows the library guide's three-process example, using the commands on the page."""

import json
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import raft
from raft.examples.seats import API_PORTS
from tests.support.polling import WAIT_TIMEOUT_SECONDS, wait_until

pytestmark = pytest.mark.processes

PAGE = Path(raft.__file__).with_name("README.md").read_text(encoding="utf-8")
START_COMMANDS = re.findall(r"^python (-m raft\.examples\.seats (\w))$", PAGE, re.MULTILINE)
REQUESTS = re.findall(r"^\$ (curl .*)\n(.*)$", PAGE, re.MULTILINE)

Nodes = dict[str, subprocess.Popen[str]]


@pytest.fixture
def nodes() -> Iterator[Nodes]:
    running: Nodes = {}
    yield running
    kill(running, *running)


def start(nodes: Nodes, directory: Path) -> None:
    """Start all three nodes, and wait until they're listening."""
    for arguments, name in START_COMMANDS:
        nodes[name] = subprocess.Popen(
            [sys.executable, *arguments.split()], cwd=directory, stdout=subprocess.PIPE, text=True
        )
    for process in nodes.values():
        assert f"(PID {process.pid}) is listening" in process.stdout.readline()


def kill(nodes: Nodes, *names: str) -> None:
    for name in names:
        with nodes.pop(name) as process:
            process.kill()


def run(command: str) -> str:
    output = subprocess.check_output(shlex.split(command), text=True, timeout=WAIT_TIMEOUT_SECONDS)
    return output.strip()


def check(command: str, expected: str) -> None:
    """Compare the first definite response. On a busy machine, an election can cause a 503."""

    def definite_response() -> str | None:
        response = run(command)
        return None if "outcome" in json.loads(response) else response

    assert wait_until(definite_response, command) == expected


def test_bookings_survive_killing_the_leader_and_then_every_node(
    nodes: Nodes, tmp_path: Path
) -> None:
    booking, conflict, (status, _), (second_booking, confirmation), (listing, seats) = REQUESTS
    start(nodes, tmp_path)
    check(*booking)
    check(*conflict)

    leader = wait_until(lambda: json.loads(run(status))["leader"], "there's a leader")
    kill(nodes, leader)
    check(second_booking.replace("7202", "7201") if leader == "b" else second_booking, confirmation)

    kill(nodes, *nodes)
    start(nodes, tmp_path)
    for port in API_PORTS.values():
        check(listing.replace("7201", str(port)), seats)

    for process in nodes.values():
        process.send_signal(signal.SIGINT)
        assert process.wait(WAIT_TIMEOUT_SECONDS) == 0
