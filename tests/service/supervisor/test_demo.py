"""``make demo`` runs to completion on ``kvorum dev`` and cleans up afterward."""

import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import requests

from tests.support.closed_port import CLOSED_ADDRESS
from tests.support.cluster import RELAXED_TIMEOUTS, REQUEST_SECONDS
from tests.support.polling import WAIT_TIMEOUT_SECONDS, wait_until

DEMO = Path(__file__).parents[3] / "examples" / "demo.py"

pytestmark = pytest.mark.processes


def start(port: int, directory: Path) -> subprocess.Popen[str]:
    """Start the demo without pauses, in an environment that points to another cluster."""
    environ = {k: v for k, v in os.environ.items() if not k.startswith(("KVORUM_", "CONSUL_"))}
    return subprocess.Popen(
        [sys.executable, "-u", str(DEMO), "--port", str(port), "--bake", "1s"],
        cwd=directory,
        env=environ
        | RELAXED_TIMEOUTS
        | {"TMPDIR": str(directory), "CONSUL_HTTP_ADDR": CLOSED_ADDRESS},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )


def is_free(port: int) -> bool:
    """Return whether a port is unused."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) != 0


def test_demo_completes_a_healthy_rollout_and_withdraws_an_unhealthy_one(
    port: int, tmp_path: Path
) -> None:
    with start(port, tmp_path) as demo:
        try:
            assert demo.stdout is not None
            printed = ""
            while "Ctrl-C stops the demo" not in printed:
                line = demo.stdout.readline()
                assert line, printed
                printed += line
            assert "shop/prod/pool_size must be at most 32" in printed
            assert "shop/prod/ is protected and can only be changed by a rollout" in printed
            assert "$ kvorum kv get shop/prod/pool_size\n20\n" in printed
            url = f"http://127.0.0.1:{port}/v1/rollouts"
            bad, good = requests.get(url, timeout=REQUEST_SECONDS).json()["Rollouts"]
            assert (good["State"], good["Total"]) == ("done", 10)
            assert (bad["State"], len(bad["Instances"])) == ("withdrawn", 1)
            assert "became unhealthy" in bad["Summary"]
            shop = int(re.findall(r"The shop is at \S+:(\d+)/", printed)[0])
            page = requests.get(f"http://127.0.0.1:{shop}/", timeout=REQUEST_SECONDS)
            assert page.json()["banner"] == "Welcome"
            demo.send_signal(signal.SIGINT)
            assert demo.communicate(timeout=WAIT_TIMEOUT_SECONDS)[0] == ""
        finally:
            demo.kill()
    assert demo.returncode == 0
    assert list(tmp_path.iterdir()) == []
    assert is_free(port)
    wait_until(lambda: is_free(shop), "the shops have ended")


def test_demo_explains_a_port_in_use(port: int, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", port)), start(port, tmp_path) as demo:
        printed = demo.communicate()[0]
    assert demo.returncode == 1
    assert f"can't listen on 127.0.0.1:{port}" in printed
    assert "make demo PORT=" in printed
    assert "kvorum apply" not in printed
    assert list(tmp_path.iterdir()) == []


TWO_SIGNALS = """
import runpy, signal, sys

def show(*_):
    both = signal.SIGINT, signal.SIGTERM
    signal.pthread_sigmask(signal.SIG_BLOCK, both)
    for number in both:
        signal.raise_signal(number)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, both)

main = runpy.run_path(sys.argv.pop())["main"]
main.__globals__.update(show=show, Demo=lambda *_: None)
main()
"""


def test_demo_stops_quietly_on_two_signals_at_once() -> None:
    """A terminal's Ctrl-C reaches the demo directly, and ``make`` may also pass on a signal."""
    command = [sys.executable, "-c", TWO_SIGNALS, str(DEMO)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
