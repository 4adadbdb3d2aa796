"""Runs the three example applications together through configuration changes and outages."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
import requests

from kvorum import Client
from tests.support.cluster import REQUEST_SECONDS, Cluster, free_ports, running
from tests.support.polling import WAIT_TIMEOUT_SECONDS, wait_until

EXAMPLES = Path(__file__).parents[2] / "examples"
PREFIX = "shop/prod/"
WORKERS = 4
PROCESSES = {"fastapi": 1, "flask": WORKERS + 1, "worker": 1}
"""With ``--preload``, the Gunicorn master also watches the settings."""

pytestmark = pytest.mark.processes


class Shop:
    """The applications in ``examples/``, with a directory for their logs and disk caches."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.client = Client(
            [node.url for node in cluster.nodes], retry_seconds=WAIT_TIMEOUT_SECONDS
        )
        self.ports = dict(zip(("flask", "fastapi"), free_ports(2), strict=True))
        self.programs: dict[str, subprocess.Popen[bytes]] = {}
        self.environ = {
            key: value
            for key, value in os.environ.items()
            if not key.startswith(("KVORUM_", "CONSUL_"))
        } | {
            "KVORUM_HTTP_ADDR": ",".join(node.url for node in cluster.nodes),
            "KVORUM_COPY_DIR": str(cluster.directory / "copies"),
        }

    def start(self) -> None:
        """Start all applications and wait for them to load their settings."""
        commands = {
            "flask": f"-m gunicorn --preload --workers {WORKERS} --timeout 0 --no-control-socket"
            " -c python:kvorum.gunicorn"
            f" --bind 127.0.0.1:{self.ports['flask']} flask_shop:app",
            "fastapi": f"-m uvicorn --port {self.ports['fastapi']} fastapi_shop:app",
            "worker": "worker.py",
        }
        for name, command in commands.items():
            with (self.cluster.directory / f"{name}.log").open("wb") as log:
                self.programs[name] = subprocess.Popen(
                    [sys.executable, *command.split()],
                    cwd=EXAMPLES,
                    env=self.environ | {"SHOP_NAME": name},
                    stdout=log,
                    stderr=log,
                    process_group=0,
                )
        wait_until(lambda: len(self._workers()) == WORKERS, "gunicorn has its workers")
        wait_until(lambda: self._page("fastapi") and self._mailed(), "the others have started")

    def stop(self) -> None:
        """Stop all applications as a service manager would, and check that none failed."""
        assert [name for name, program in self.programs.items() if program.poll() is not None] == []
        assert len(self._workers()) == WORKERS, "gunicorn has replaced a worker"
        for program in self.programs.values():
            program.terminate()
        for name, program in self.programs.items():
            program.wait(WAIT_TIMEOUT_SECONDS)
            assert "Traceback" not in self.log(name)

    def kill(self) -> None:
        """Kill any remaining processes."""
        for program in self.programs.values():
            if program.poll() is None:
                os.killpg(program.pid, signal.SIGKILL)
                program.wait()

    def log(self, name: str) -> str:
        """Return an application's output since it started."""
        return (self.cluster.directory / f"{name}.log").read_text()

    def write(self, **values: object) -> None:
        """Write some settings in one change."""
        self.client.put_all([(PREFIX + key, str(value), 0) for key, value in values.items()])

    def offers(self) -> set[tuple[str, int]]:
        """Return the banner and discount that each application and Gunicorn worker is using."""
        pages = [self._page("fastapi")]
        for pid in self._workers():
            with _paused(self._workers() - {pid}):
                pages.append(self._page("flask"))
        return {self._mailed()[-1]} | {
            (page["banner"], 100 - page["cents"]["tea"] // 4) for page in pages
        }

    def await_offer(self, banner: str, discount_percent: int) -> None:
        """Wait until all processes use an offer. No request may fail in this time."""

        def is_everywhere() -> bool:
            try:
                return self.offers() == {(banner, discount_percent)}
            except requests.RequestException as error:
                raise AssertionError("a request to the shop has failed") from error

        wait_until(is_everywhere, f"all processes show {banner}")

    def listed(self) -> dict[str, dict[str, Any]]:
        """Return each instance's status as reported by the cluster."""
        node = next(node for node in self.cluster.nodes if not node.ended())
        answer = requests.get(f"{node.url}/v1/clients?prefix={PREFIX}", timeout=REQUEST_SECONDS)
        answer.raise_for_status()
        return {instance["Name"]: instance for instance in answer.json()["Clients"]}

    def await_state(self, state: str) -> None:
        """Wait until all processes are listed, and each instance has this state."""
        expected = {name: (state, count) for name, count in PROCESSES.items()}
        wait_until(
            lambda: expected == {k: (v["State"], v["Processes"]) for k, v in self.listed().items()},
            f"all instances are {state}",
        )

    def _page(self, name: str) -> Any:
        answer = requests.get(f"http://127.0.0.1:{self.ports[name]}/", timeout=REQUEST_SECONDS)
        answer.raise_for_status()
        return answer.json()

    def _workers(self) -> set[int]:
        return set(map(int, re.findall(r"Booting worker with pid: (\d+)", self.log("flask"))))

    def _mailed(self) -> list[tuple[str, int]]:
        found = re.findall(r"to ada@\S+ (.*), (\d+)% off", self.log("worker"))
        return [(banner, int(percent)) for banner, percent in found]


@contextmanager
def _paused(pids: set[int]) -> Iterator[None]:
    """Suspend some workers so that the remaining one has to respond."""

    def is_stopped(pid: int) -> bool:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"

    with ExitStack() as stack:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
            stack.callback(os.kill, pid, signal.SIGCONT)
        wait_until(lambda: all(map(is_stopped, pids)), "the other workers have stopped")
        yield


@pytest.fixture(scope="module")
def shop_of_the_file(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    """See :func:`shop`."""
    with running(tmp_path_factory.mktemp("examples")) as cluster:
        made = Shop(cluster)
        try:
            argv = [sys.executable, "-m", "kvorum", "kv", "import", "shop.yaml", "--prefix", PREFIX]
            subprocess.run(argv, cwd=EXAMPLES, env=made.environ, check=True)
            made.start()
            made.await_offer("Welcome", 0)
            yield made
        finally:
            made.kill()
            made.client.close()


@pytest.fixture
def shop(shop_of_the_file: Shop) -> Shop:
    """Provide three nodes and the running applications, which initially cache shop.yaml's
    values.
    """
    shop_of_the_file.cluster.start_all()
    return shop_of_the_file


def test_examples_apply_valid_and_reject_invalid_changes(shop: Shop) -> None:
    """The valid half of an invalid change isn't applied either, and the errors reach the
    cluster.
    """
    shop.write(banner="Before", discount_percent=10)
    shop.await_offer("Before", 10)
    shop.await_state("current")
    shop.write(banner="After", pool_size=500)
    shop.await_state("rejected")
    wait_until(lambda: shop.log("flask").count("was rejected") > WORKERS, "each worker rejects it")
    assert {name: instance["Reason"] for name, instance in shop.listed().items()} == {
        "fastapi": "pool_size must be at most 32",
        "flask": "pool_size must be between 1 and 32",
        "worker": "pool_size must be between 1 and 32",
    }
    assert shop.offers() == {("Before", 10)}
    shop.write(pool_size=32)
    shop.await_offer("After", 10)


def test_example_apps_start_from_cached_settings_in_an_outage_and_update_later(shop: Shop) -> None:
    """The applications also report a graceful shutdown when stopped."""
    shop.await_state("current")
    shop.stop()
    wait_until(lambda: not shop.listed(), "no instance is listed")
    shop.write(banner="Missed", discount_percent=5)
    shop.cluster.kill_all()
    shop.start()
    for name in PROCESSES:
        assert f"from the disk cache in {shop.environ['KVORUM_COPY_DIR']}" in shop.log(name)
    assert ("Missed", 5) not in shop.offers()
    shop.cluster.start_all()
    shop.await_offer("Missed", 5)
    shop.await_state("current")


def test_examples_survive_the_loss_of_each_node(shop: Shop) -> None:
    """Requests succeed and changes are delivered while a node is down."""
    for number, node in enumerate(shop.cluster.nodes, start=1):
        shop.cluster.start_all()
        before = shop.offers()
        node.kill()
        assert shop.offers() == before
        shop.write(banner=f"Without {node.name}", discount_percent=number)
        shop.await_offer(f"Without {node.name}", number)
    shop.stop()
