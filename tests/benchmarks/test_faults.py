"""Tests for the benchmark of lasting faults, and for kvorum under some of those faults."""

import os
import shutil
import socket
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from threading import Barrier, Event, Thread
from typing import Any

import pytest

from benchmarks.faults import main, network, trial
from benchmarks.faults.cases import CASES, is_valid
from benchmarks.faults.trial import Served

needs_namespaces = pytest.mark.skipif(
    os.geteuid() != 0 or not all(map(shutil.which, ("cc", "ip", "nsenter"))),
    reason="needs root, cc, ip, and nsenter",
)


def in_new_thread(function: Callable[..., Any], *arguments: object, **options: object) -> Any:
    """Call a function that leaves its thread in another network namespace."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function, *arguments, **options).result()


def test_every_published_case_is_valid() -> None:
    assert [case for case in CASES if not is_valid(case)] == []


@pytest.mark.parametrize("case", ["kill", "kill:nobody", "fsync:all:1s", "none+", "flap:all:1:1"])
def test_a_malformed_case_is_a_usage_error(case: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match=r"^2$"):
        main.parse([case])
    assert f"invalid case {case!r}" in capsys.readouterr().err


def test_kvorum_is_compared_with_the_better_peer_for_each_kind_of_request() -> None:
    behind = {"kvorum": Served(54, 53), "Consul": Served(60, 0), "etcd": Served(0, 60)}
    level = {**behind, "kvorum": Served(54, 54)}
    assert (main.shortfalls(behind), main.shortfalls(level)) == (["reads"], [])
    table = main.render([("none", behind), ("rtt:5", level)])
    assert [cell.strip() for cell in table.splitlines()[2].split("|")[1:3]] == [
        "No fault",
        "**54 / 53**",
    ]
    assert table.count("**") == 2


@pytest.mark.slow
@needs_namespaces
def test_the_network_drops_and_delays_packets_between_nodes() -> None:
    def first_arrival() -> tuple[bytes, float]:
        links, closed = network.Network(), Event()
        links.delay_seconds = 0.2
        links.drops.append(lambda packet: packet.port == 1)
        with ExitStack() as stack:
            links.enter_new_host(trial.IPS[0], stack)
            sender = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            links.enter_new_host(trial.IPS[1], stack)
            blocked, receiver = (
                stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(2)
            )
            carrier = Thread(target=links.carry, args=(closed,))
            carrier.start()
            stack.callback(carrier.join)
            stack.callback(closed.set)
            began = time.monotonic()
            for port, listener in enumerate((blocked, receiver), 1):
                listener.bind((trial.IPS[1], port))
                sender.sendto(b"port %d" % port, (trial.IPS[1], port))
            receiver.settimeout(60)
            data = receiver.recv(100)
            with pytest.raises(BlockingIOError):  # it was sent first, so it would be here by now
                blocked.recv(100, socket.MSG_DONTWAIT)
            return data, time.monotonic() - began

    data, seconds = in_new_thread(first_arrival)
    assert (data, seconds >= 0.2) == (b"port 2", True)


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.timeout(600)
@needs_namespaces
@pytest.mark.parametrize("case", ["fsync:all:1000+kill:leader", "rtt:400"])
def test_a_slow_quorum_keeps_serving(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, case: str
) -> None:
    """The nodes use TLS, so each new connection takes several round trips."""
    monkeypatch.setenv("no_proxy", "*")
    launcher = trial.build_launcher(tmp_path)
    _, served = in_new_thread(
        trial.run, "kvorum", case, tmp_path, seconds=30, launcher=launcher, together=Barrier(1)
    )
    assert min(served) > 0
