"""Fixtures that run the real supervisor with stub child processes."""

import contextlib
import itertools
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path

import pytest

from tests.support.polling import wait_until

STAND_INS = Path(__file__).parent / "stand_ins"
WAIT_SECONDS = 60.0
"""Generous enough for a heavily loaded machine. No test asserts on timing."""
NODES = 3
"""The cluster size. A cluster needs this many consecutive API ports and peer ports."""


def alive(pid: int) -> bool:
    """Return whether a process exists and isn't a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


@cache
def _own_ports() -> Iterator[int]:
    """Reserve 400 ports for this process, and return an endless cycle over the upper half.

    A port looks free until its node has started, so test processes must not share ports. A process
    owns a block while it listens on the block's first port.
    """
    for first in range(20_000, 30_800, 400):
        with contextlib.suppress(OSError):
            socket.create_server(("127.0.0.1", first)).detach()
            return itertools.cycle(range(first + 205, first + 400, 5))
    pytest.fail("no free block of ports")


def free_port() -> int:
    """Return a base port with enough free ports for a cluster, outside the ephemeral range."""
    for port in itertools.islice(_own_ports(), 40):
        with contextlib.suppress(OSError), contextlib.ExitStack() as probes:
            for first in (port, port - 200):
                for number in range(first, first + NODES):
                    probe = probes.enter_context(socket.socket())
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    probe.bind(("127.0.0.1", number))
                    probe.listen(1)
            return port
    pytest.fail("no free port")


class Node:
    """A supervisor process running a stub agent and a stub web server."""

    def __init__(self, directory: Path, **environ: str) -> None:
        self.events_path = directory / "events"
        port = free_port()
        self.environ = {
            "PATH": os.environ["PATH"],
            "STAND_IN_EVENTS": str(self.events_path),
            "KVORUM_NAME": "n1",
            "KVORUM_LOG_LEVEL": "debug",
            "KVORUM_DATA_DIR": str(directory / "data"),
            "KVORUM_API_BIND": f"127.0.0.1:{port}",
            "KVORUM_PEER_BIND": f"127.0.0.1:{port - 200}",
            "KVORUM_STOP_DEADLINE_MS": "600000",
            **environ,
        }
        self.log_path = directory / "log"
        with self.log_path.open("wb") as log:
            self.process = subprocess.Popen(
                [sys.executable, str(STAND_INS / "node.py")], env=self.environ, stderr=log
            )

    @property
    def events(self) -> list[str]:
        """The events that the stubs have recorded so far."""
        return self.events_path.read_text().splitlines() if self.events_path.exists() else []

    @property
    def log(self) -> str:
        """The supervisor's log output."""
        return self.log_path.read_text()

    def pid_of(self, what: str) -> int:
        """Return the PID from an event such as ``agent pid`` or ``web worker``."""
        return next(
            int(line.rsplit(maxsplit=1)[1]) for line in self.events if line.startswith(what + " ")
        )

    def wait_spawned(self) -> None:
        """Wait until both children run."""
        wait_until(lambda: any(line.startswith("agent pid") for line in self.events), "the agent")
        wait_until(
            lambda: any(line.startswith("web pid") for line in self.events), "the web server"
        )

    def wait_started(self) -> None:
        """Wait until both children run and the supervisor has reached the agent."""
        self.wait_spawned()
        wait_until(lambda: "the agent is accepting connections" in self.log, "the agent")

    def send(self, number: signal.Signals) -> None:
        """Signal the supervisor."""
        self.process.send_signal(number)

    def wait_code(self) -> int:
        """Wait for the supervisor's exit code."""
        return self.process.wait(WAIT_SECONDS)

    def signals(self) -> list[str]:
        """Return the recorded events, except those that report a PID."""
        return [line for line in self.events if not line.rsplit(maxsplit=1)[1].isdigit()]


@pytest.fixture
def start_node(tmp_path: Path) -> Iterator[Callable[..., Node]]:
    """Return a function that starts a node. Nodes are killed at teardown."""
    started: list[Node] = []

    def start(**environ: str) -> Node:
        node = Node(tmp_path, **environ)
        started.append(node)
        return node

    yield start
    for node in started:
        if node.process.poll() is None:
            node.process.kill()
            node.process.wait()


@pytest.fixture(name="alive")
def alive_fixture() -> Callable[[int], bool]:
    """Return :func:`alive`."""
    return alive


@pytest.fixture
def port() -> int:
    """Return a free API port whose peer port (200 lower) is also free."""
    return free_port()
