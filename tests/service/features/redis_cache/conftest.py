"""A redis-server of our own, and a node's state without Raft: entries are applied by hand."""

import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import redis

from service.agent.machine import ObservedMachine
from service.domain.codec import encode, stamp
from service.domain.commands import Command
from service.features.redis_cache.entries import Entry, Link, Links, now_ms
from service.features.redis_cache.writer import CacheWriter
from service.features.state import REGISTRY
from service.settings import Settings, load
from service.store.machine import KvMachine
from tests.support.caching import SPACE, fill_by_writes, share_secret
from tests.support.cluster import PATIENCE_SECONDS, free_ports, wait_until

CLUSTER = "c1"
TTL_MS = 60_000


class RedisServer:
    """A redis-server on a port of its own, with its files in ``directory``."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        directory.mkdir(exist_ok=True)
        [self.port] = free_ports(1)
        self.url = f"redis://127.0.0.1:{self.port}/0"
        self.process: subprocess.Popen[bytes] | None = None
        self.client = redis.Redis.from_url(self.url)

    def start(self) -> None:
        """Start with what was saved, and wait until it answers."""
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
        ]
        self.process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
        wait_until(self._answers, "redis-server answers")

    def freeze(self) -> None:
        """Let it hold its connections and answer nothing."""
        self._signal(signal.SIGSTOP)

    def thaw(self) -> None:
        """Go on."""
        self._signal(signal.SIGCONT)

    def kill(self) -> None:
        """End it at once; what was not saved is lost."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
        self.client.close()

    def ask(self, key: bytes, ttl_ms: int = TTL_MS) -> Entry | None:
        """What may be served for a key now."""
        links = Links(self.url, PATIENCE_SECONDS, 1)
        try:
            with links.borrow() as link:
                return link.get(SPACE, key, ttl_ms)
        finally:
            links.close()

    def value(self, key: bytes) -> bytes | None:
        """The value that may be served; None also for a key that is known not to exist, or not
        known at all.
        """
        entry = self.ask(key)
        return entry.row[0] if entry is not None and entry.row is not None else None

    def link(self) -> Link:
        """A bare connection."""
        return Link(redis.ConnectionPool.from_url(self.url).make_connection())

    def _answers(self) -> bool:
        try:
            return bool(self.client.ping())
        except redis.exceptions.ConnectionError:
            return False

    def _signal(self, number: int) -> None:
        assert self.process is not None
        self.process.send_signal(number)


class State:
    """A node's state and the writing end of its cache."""

    def __init__(self, directory: Path, redis_url: str, **settings: str) -> None:
        directory.mkdir(exist_ok=True)
        environ = {
            "KVORUM_NAME": "n1",
            "KVORUM_DATA_DIR": str(directory),
            "KVORUM_REDIS_URL": redis_url,
            "KVORUM_CACHE_TIMEOUT_MS": "10000",  # so the writer waits 200 seconds for Redis
        }
        self.settings: Settings = load(environ | settings)
        self.machine = ObservedMachine(KvMachine(directory, REGISTRY), directory)
        self.writer = CacheWriter(self.settings, CLUSTER)
        self.machine.listeners.append(self.writer.publish)

    def apply(self, *commands: Command, stamp_ms: int | None = None) -> int:
        """Apply one batch as the agent does.

        :param stamp_ms: the leader's clock; the present one by default.
        :returns: the index of the last entry.
        """
        index = self.machine.store.applied_index
        stamped = now_ms() if stamp_ms is None else stamp_ms
        self.machine.apply(
            [
                (index + offset, 1, stamp(encode(command), stamped))
                for offset, command in enumerate(commands, 1)
            ]
        )
        return index + len(commands)

    def close(self) -> None:
        """End the writer and release the files."""
        if self.writer._thread.ident is not None:
            self.writer.stop(PATIENCE_SECONDS)
        self.machine.store.close()


@pytest.fixture
def redis_server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RedisServer]:
    """A running Redis, which every write fills."""
    share_secret(monkeypatch)
    fill_by_writes(monkeypatch)
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed")
    server = RedisServer(tmp_path / "redis")
    server.start()
    yield server
    server.thaw()
    server.kill()


@pytest.fixture
def make_state(tmp_path: Path, redis_server: RedisServer) -> Iterator[Callable[..., State]]:
    """Makes nodes' states, each in a directory of its own; their writers are not started."""
    made: list[State] = []

    def make(**settings: str) -> State:
        made.append(State(tmp_path / f"state{len(made)}", redis_server.url, **settings))
        return made[-1]

    yield make
    for state in made:
        state.close()


@pytest.fixture
def state(make_state: Callable[..., State]) -> State:
    """A node's state with a running writer that has raised the floor already."""
    made = make_state()
    made.writer.start()
    wait_until(lambda: made.writer.met, "the writer has raised the floor")
    return made
