"""Reconnect loops recover after many consecutive failures without leaking file descriptors.

The Redis cache and the backup scheduler have equivalent tests of their own.
"""

import asyncio
import os
import socket
from collections.abc import Callable
from dataclasses import replace
from itertools import count, islice
from pathlib import Path
from threading import current_thread
from typing import Any

import pytest

import kvorum
from kvorum.history import watch
from raft.testing.contracts.transport_doubles import control_message
from raft.transport.http_client import call
from raft.transport.versions import VERSIONS_PATH
from service.agent.integrity import full_disk
from service.ipc import client as agent_client
from tests.raft.transport.conftest import GENEROUS_LIMITS, HttpWorld, opened
from tests.support.live_shop import QUICK, App
from tests.support.polling import wait_until
from tests.support.settings_node import PREFIX, FakeSettingsNode

pytestmark = pytest.mark.slow

FAILURES = 1_030
"""Enough failures for uncapped exponential backoff to overflow a float."""


def open_files() -> int:
    """Count this process's open file descriptors."""
    return len(os.listdir("/proc/self/fd"))  # noqa: PTH208 - only the number matters


def failing_lookups(port: int) -> Callable[..., Any]:
    """Patch ``getaddrinfo`` so that early lookups alternately fail or return a closed port."""
    real = socket.getaddrinfo
    attempts = count()

    def look_up(host: str, asked: int, *others: Any, **options: Any) -> Any:
        if asked == port and (attempt := next(attempts)) < 2 * FAILURES:
            if attempt % 2:
                raise socket.gaierror(socket.EAI_AGAIN, "no name server")
            asked = 1
        return real(host, asked, *others, **options)

    return look_up


@pytest.mark.parametrize("outside_raft", [False, True])
async def test_peer_is_reached_again_after_a_long_outage(
    monkeypatch: pytest.MonkeyPatch, outside_raft: bool
) -> None:
    """Covers Raft messages, other peer requests, and DNS lookups."""
    limits = replace(
        GENEROUS_LIMITS, control=replace(GENEROUS_LIMITS.control, redial_seconds_max=0)
    )
    async with opened(HttpWorld(limits)) as world:
        address = world.addresses["b"]
        files = open_files()
        monkeypatch.setattr(socket, "getaddrinfo", failing_lookups(int(address.split(":")[1])))
        if outside_raft:
            for _ in range(2 * FAILURES):
                with pytest.raises((socket.gaierror, ConnectionRefusedError)):
                    await call(address, VERSIONS_PATH, b"", 60)
            assert (await call(address, VERSIONS_PATH, b"", 60))[0] == 200
        else:
            send = world.transports["a"].send
            message = control_message("a", "b", 1)
            arrived = asyncio.Event()
            world.recorders["b"].receive = lambda _messages: arrived.set()
            world.recorders["a"].unreachable = lambda _peer: send((message,))
            send((message,))
            await asyncio.wait_for(arrived.wait(), 120)
        assert open_files() <= files + 2  # both ends of one connection


def test_worker_reconnects_to_its_agent_after_a_long_outage(
    worker: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = agent_client.Connection
    attempts = count()
    files = open_files()
    monkeypatch.setattr(agent_client, "RECONNECT_SECONDS_MAX", 0)
    monkeypatch.setattr(
        agent_client,
        "Connection",
        lambda path: real(path if next(attempts) >= FAILURES else "/gone"),
    )
    worker.agent.drop()
    worker.until(lambda: worker.client.connection == 2)
    assert worker.client.barrier()
    assert open_files() <= files


def test_watch_continues_after_a_long_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch, "BACKOFF_SECONDS_MAX", 0)
    with FakeSettingsNode(pool_size=1) as node, kvorum.Client(node.url, environ={}) as client:
        node.refused = ("/",)
        files = open_files()
        changes = client.watch(since=1)
        events = changes.events()
        assert {type(event) for event in islice(events, FAILURES)} == {kvorum.Disconnected}
        node.refused = ()
        assert next(events) == kvorum.Heartbeat(1)
        wait_until(lambda: open_files() <= files + 3, "only the stream is open")
        events.close()


def test_live_settings_resume_watching_and_reporting_after_a_long_outage(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    real = socket.getaddrinfo
    failures = {"kvorum-settings": 0, "kvorum-reports": 0}

    def look_up(host: str, port: int, *others: Any) -> Any:
        if failures.get(thread := current_thread().name, FAILURES) < FAILURES:
            failures[thread] = failures[thread] + 1
            port = 1
        return real(host, port, *others)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    timings = replace(QUICK, backoff_seconds=0, report_seconds=0.001)
    with FakeSettingsNode(pool_size=1) as node, kvorum.Client(node.url, environ={}) as client:
        files = open_files()
        with kvorum.settings(App, PREFIX, client=client, copy_dir=tmp_path, timings=timings):
            index = node.write(pool_size=2)
            wait_until(lambda: set(failures.values()) == {FAILURES}, "the outage ends", 120)
            node.wait_for_report(lambda report: report["Index"] == index)
            # The settings hold two files. The node runs in this process, so a stream takes three
            # descriptors and a report two, and the node may still have its end of an old stream.
            wait_until(lambda: open_files() <= files + 8, "only a stream and a report are open")


async def test_full_disk_backoff_never_overflows(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(full_disk, "BACKOFF_SECONDS_MAX", 0)
    monkeypatch.setattr(full_disk, "has_free_space", lambda _directory: True)
    space = full_disk.DiskSpace(tmp_path)
    for _ in range(FAILURES):
        await space.wait()
