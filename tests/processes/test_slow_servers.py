"""Rollouts on real servers whose workers take 13 seconds to import and then serve five requests."""

import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import product
from pathlib import Path

import pytest
import requests

from tests.support.cluster import Node, free_ports, running
from tests.support.live_shop import ACL, Shop, has_uwsgi, kill_group
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.slow, pytest.mark.timeout(900)]

WEB_APP = """
import dataclasses, os, time, kvorum

def load():
    kvorum.register()
    model = dataclasses.make_dataclass("Web", [("pool_size", int)])
    return kvorum.settings(model, os.environ["PREFIX"], name="web")

settings = load() if os.environ["LOADS"] == "first" else None
time.sleep(13)
settings = settings or load()
settings.health_check(lambda: settings.current.pool_size > 0)

def application(environ, respond):
    respond("200 OK", [])
    return [b"ok"]
"""
SERVERS = {
    "gunicorn": (
        f"{sys.executable} -m gunicorn -c python:kvorum.gunicorn --no-control-socket --timeout 90"
        " --max-requests 5 web -b"
    ),
    "uwsgi": (
        f"uwsgi_python3 --module web --virtualenv {sys.prefix} --master --need-app --enable-threads"
        " --lazy-apps --max-requests 5 --min-worker-lifetime 0 --disable-logging --http-socket"
    ),
}
CASES = list(product(SERVERS, ["first", "last"], ["good", "bad"]))


def roll_out(node: Node, directory: Path, server: str, loads: str, change: str) -> tuple[str, bool]:
    """Return a rollout's final state, and whether it was promoted. Another group always passes."""
    with ExitStack() as stack:
        shop = Shop(node, directory, stack)
        shop.write(pool_size=1)
        shop.run("time.sleep(900)")
        (directory / "web.py").write_text(WEB_APP)
        address = f"127.0.0.1:{free_ports(1)[0]}"
        environ = {"PATH": os.environ["PATH"], "PREFIX": shop.prefix, "LOADS": loads}
        environ |= {"KVORUM_HTTP_ADDR": node.url, "KVORUM_COPY_DIR": str(directory)}
        command = [*SERVERS[server].split(), address]
        process = subprocess.Popen(command, cwd=directory, env=environ, process_group=0)
        stack.enter_context(process)
        stack.callback(kill_group, process.pid)
        served, is_done = threading.Event(), threading.Event()
        stack.callback(is_done.set)

        def send_requests() -> None:
            while not is_done.wait(0.1):
                with suppress(requests.RequestException):
                    requests.get(f"http://{address}/", timeout=90)
                    served.set()

        threading.Thread(target=send_requests, daemon=True).start()
        assert served.wait(120)
        wait_until(lambda: "shop" in {it["Name"] for it in shop.clients()}, "the other group is up")
        keys = {f"{shop.prefix}pool_size": "2" if change == "good" else "0"}
        id_ = shop.admin.apply(shop.prefix, keys, steps=[1], bake=3, confirm=1).id
        wait_until(lambda: not shop.admin.rollout(id_).is_active, "it has ended", seconds=600)
        rollout = shop.admin.rollout(id_)
        sys.stdout.write(f"{server}, {loads}, {change}: {rollout.summary}\n")
        assert "skipped" not in rollout.summary.lower()
        return rollout.state, rollout.index > 0


@pytest.fixture(scope="module")
def results(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[dict[tuple[str, ...], Future[tuple[str, bool]]]]:
    """Run every case concurrently, since they mostly sleep."""
    with (
        running(tmp_path_factory.mktemp("cluster"), 1, ACL) as cluster,
        ThreadPoolExecutor(len(CASES)) as pool,
    ):
        url = f"{cluster.nodes[0].url}/v1/settings?prefix=a"
        wait_until(lambda: requests.get(url, timeout=30).ok, "the history has begun")
        yield {
            case: pool.submit(roll_out, cluster.nodes[0], tmp_path_factory.mktemp("shop"), *case)
            for case in CASES
            if case[0] != "uwsgi" or has_uwsgi()
        }


@pytest.mark.parametrize("case", CASES, ids="-".join)
def test_a_good_change_passes_and_a_bad_one_is_never_written(
    results: dict[tuple[str, ...], Future[tuple[str, bool]]], case: tuple[str, ...]
) -> None:
    """The settings are loaded either first, long before the health check exists, or last."""
    if case not in results:
        pytest.skip("needs uWSGI for this version of Python")
    assert results[case].result() == (("done", True) if "good" in case else ("withdrawn", False))
