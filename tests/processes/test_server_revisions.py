"""A worker that joins a running server never goes back behind that server's revision."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import requests

from tests.support.cluster import Node, free_ports, running
from tests.support.live_shop import ACL, Shop, has_uwsgi, kill_group
from tests.support.polling import wait_until

pytestmark = pytest.mark.processes

WEB_APP = """
import dataclasses, os, kvorum

@dataclasses.dataclass
class Config:
    database: str
    pool: int = 1

    def __post_init__(self):
        if self.pool > {limit}:
            raise kvorum.Invalid("pool", "is too large")

timings = kvorum.Timings(60, 60, cache_delay_seconds=0)
settings = kvorum.settings(Config, os.environ["PREFIX"], timings=timings)

def application(environ, respond):
    respond("200 OK", [])
    return [f"{{os.getpid()}} {{settings.current.database}}".encode()]
"""
GUNICORN = f"{sys.executable} -m gunicorn -c python:kvorum.gunicorn --no-control-socket web -b"
UWSGI = (
    f"uwsgi_python3 --module web --virtualenv {sys.prefix} --master --need-app --enable-threads"
    " --lazy-apps --http-socket"
)
each_server = pytest.mark.parametrize("command", [GUNICORN, UWSGI], ids=["gunicorn", "uwsgi"])


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """Start a node that allows anonymous access to all keys."""
    with running(tmp_path_factory.mktemp("cluster"), 1, ACL) as cluster:
        url = f"{cluster.nodes[0].url}/v1/settings?prefix=a"
        wait_until(lambda: requests.get(url, timeout=30).ok, "the history has begun")
        yield cluster.nodes[0]


@pytest.fixture
def shop(node: Node, tmp_path: Path) -> Iterator[Shop]:
    """A new prefix that names the old database."""
    with ExitStack() as stack:
        made = Shop(node, tmp_path, stack)
        made.write(database="old")
        yield made


class Server:
    """A web server with one worker. All of a test's servers share a disk cache."""

    def __init__(self, shop: Shop, command: str, limit: int) -> None:
        if command == UWSGI and not has_uwsgi():
            pytest.skip("needs uWSGI for this version of Python")
        self._address = f"127.0.0.1:{free_ports(1)[0]}"
        self._home = shop.directory / str(limit)
        self._home.mkdir()
        self.deploy(limit)
        environ = {"PATH": os.environ["PATH"], "PREFIX": shop.prefix}
        environ |= {"KVORUM_HTTP_ADDR": shop.node.url, "KVORUM_COPY_DIR": str(shop.directory)}
        words = [*command.split(), self._address]
        self._process = subprocess.Popen(words, cwd=self._home, env=environ, process_group=0)
        shop.stack.enter_context(self._process)
        shop.stack.callback(kill_group, self._process.pid)
        self._worker, self.database = wait_until(self._ask, "the server responds")

    def deploy(self, limit: int) -> None:
        """Replace the code on disk with a release that accepts pools of up to ``limit``."""
        (self._home / "web.py").write_text(WEB_APP.format(limit=limit))

    def replace_worker(self) -> str:
        """Kill the worker, and return its replacement's database, or ``stopped``."""
        os.kill(int(self._worker), signal.SIGKILL)
        wait_until(lambda: not Path("/proc", self._worker).exists(), "the worker is gone")
        return wait_until(self._ask, "a new worker responds")[1]

    def _ask(self) -> list[str] | None:
        with suppress(requests.ConnectionError):
            return requests.get(f"http://{self._address}/", timeout=60).text.split()
        return None if self._process.poll() is None else ["", "stopped"]


@each_server
def test_a_worker_with_stricter_code_refuses_an_old_database(shop: Shop, command: str) -> None:
    shop.write(pool=500)
    shop.write(database="new")
    server = Server(shop, command, 1000)
    assert server.database == "new"
    server.deploy(32)
    assert server.replace_worker() == "stopped"


@each_server
def test_a_looser_release_on_the_same_host_does_not_stop_a_server(shop: Shop, command: str) -> None:
    """That release leaves a newer revision in the disk cache."""
    strict = Server(shop, command, 32)
    shop.write(pool=500)
    shop.write(database="new")
    assert Server(shop, command, 1000).database == "new"
    assert strict.replace_worker() == "old"
