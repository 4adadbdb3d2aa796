"""Fixtures that run temporary Redis servers."""

import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from tests.support.cluster import free_ports
from tests.support.polling import wait_until


class RedisServer:
    """A Redis server on a free port that stores its files in ``directory``."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        directory.mkdir(exist_ok=True)
        [self.port] = free_ports(1)
        self.url = f"redis://127.0.0.1:{self.port}/0"
        self.process: subprocess.Popen[bytes] | None = None
        self.client = redis.Redis.from_url(self.url)

    def start(self, *options: str) -> None:
        """Start the server with any saved data, and wait until it responds."""
        command = [
            "redis-server",
            "--port",
            str(self.port),
            "--bind",
            "127.0.0.1",
            "--dir",
            str(self.directory),
            "--save",
            "",
            *options,
        ]
        self.process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
        wait_until(self._answers, "redis-server answers")

    def freeze(self) -> None:
        """Suspend the server, leaving its connections open."""
        self._signal(signal.SIGSTOP)

    def thaw(self) -> None:
        """Resume the server."""
        self._signal(signal.SIGCONT)

    def kill(self) -> None:
        """Kill the server, discarding unsaved data."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
        self.client.close()

    def _answers(self) -> bool:
        try:
            return bool(self.client.ping())
        except redis.exceptions.ConnectionError:
            return False

    def _signal(self, number: int) -> None:
        assert self.process is not None
        self.process.send_signal(number)


@pytest.fixture
def redis_server(tmp_path: Path) -> Iterator[RedisServer]:
    """Run Redis, or skip the test if it isn't installed."""
    yield from _run_redis(tmp_path / "redis")


@pytest.fixture
def new_primary(tmp_path: Path) -> Iterator[RedisServer]:
    """Run a second Redis to fail over to."""
    yield from _run_redis(tmp_path / "new-primary")


def _run_redis(directory: Path) -> Iterator[RedisServer]:
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed")
    server = RedisServer(directory)
    server.start()
    yield server
    server.thaw()
    server.kill()
