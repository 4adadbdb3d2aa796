"""Supervisor startup, shutdown, and crash handling, with stubs for the agent and Gunicorn."""

import json
import os
import signal
import socket
import subprocess
import sys
import textwrap
import time
from collections.abc import Callable
from typing import Any

import pytest

from tests.support.polling import wait_until

pytestmark = pytest.mark.processes
Start = Callable[..., Any]
Alive = Callable[[int], bool]
STOPPED_IN_ORDER = ["web SIGTERM", "web ended", "agent SIGTERM", "agent ended"]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_stop_signal_ends_the_web_server_before_the_agent(
    start_node: Start, number: signal.Signals
) -> None:
    node = start_node()
    node.wait_started()
    node.send(number)
    assert node.wait_code() == 0
    # SIGUSR2 and the first SIGTERM go to different processes, so their order can vary.
    assert [event for event in node.signals() if event != "agent SIGUSR2"] == STOPPED_IN_ORDER
    assert node.signals().index("agent SIGUSR2") < node.signals().index("agent SIGTERM")


def test_sighup_stays_pending_while_the_command_imports_its_modules() -> None:
    program = textwrap.dedent("""
        import atexit, os, signal, sys
        from kvorum.__main__ import main
        def hang_up(event, arguments):
            if event == "import" and arguments[0] == "click":
                os.kill(os.getpid(), signal.SIGHUP)
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
        sys.addaudithook(hang_up)
        atexit.register(lambda: print(signal.SIGHUP in signal.sigpending()))
        main()
    """)
    argv = [sys.executable, "-c", program, "server", "--help"]
    done = subprocess.run(argv, capture_output=True, text=True, check=True)
    assert done.stdout.endswith("True\n")


def test_early_sighup_is_delivered_once_the_agent_is_ready(start_node: Start) -> None:
    """SIGHUP would kill an agent that's still starting."""
    node = start_node(STAND_IN_AGENT="waits for SIGUSR1")
    node.wait_spawned()
    node.send(signal.SIGHUP)
    wait_until(
        lambda: "received SIGHUP, deferring the reload" in node.log,
        "the line in the log",
    )
    assert node.signals() == []
    os.kill(node.pid_of("agent pid"), signal.SIGUSR1)
    wait_until(lambda: node.signals() == ["agent SIGUSR1", "agent SIGHUP"], "the agent's signal")


def test_sighup_during_shutdown_is_ignored(start_node: Start) -> None:
    """It isn't forwarded to the agent and doesn't count as a second stop signal."""
    node = start_node(STAND_IN_WEB="stubborn")
    node.wait_started()
    node.send(signal.SIGTERM)
    wait_until(lambda: "web SIGTERM" in node.events, "the first signal's effect")
    node.send(signal.SIGHUP)
    wait_until(lambda: "ignoring SIGHUP during shutdown" in node.log, "the line in the log")
    assert "agent SIGHUP" not in node.events
    assert node.process.poll() is None
    node.send(signal.SIGTERM)
    assert node.wait_code() == 1


def test_supervisor_uses_the_settings_that_the_agent_reloaded(start_node: Start) -> None:
    """Covers the shutdown timeout and the log level."""
    node = start_node(STAND_IN_WEB="stubborn", STAND_IN_AGENT="tells on SIGHUP")
    node.wait_started()
    node.send(signal.SIGHUP)
    wait_until(lambda: "agent told" in node.events, "the agent to tell")
    node.send(signal.SIGTERM)
    assert node.wait_code() == 1
    after = [json.loads(line) for line in node.log.splitlines()]
    assert [line["msg"] for line in after if line["level"] not in ("debug", "info")] == [
        ("web server did not exit within 700 ms; killed web server and all remaining processes")
    ]
    assert not any("shutting down" in line["msg"] for line in after)


def test_a_node_whose_agent_never_listens_can_be_stopped(start_node: Start) -> None:
    """The web server starts without waiting for the agent, and both get only SIGTERM."""
    node = start_node(STAND_IN_AGENT="never listens")
    node.wait_spawned()
    node.send(signal.SIGTERM)
    assert node.wait_code() == 0
    assert node.signals() == STOPPED_IN_ORDER


def test_a_killed_agent_takes_the_node_down(start_node: Start, alive: Alive) -> None:
    node = start_node()
    node.wait_started()
    os.kill(node.pid_of("agent pid"), signal.SIGKILL)
    assert node.wait_code() == 5
    assert node.signals() == ["web SIGTERM", "web ended"]
    assert "the agent exited unexpectedly with signal 9 (SIGKILL)" in node.log
    assert "docs/operations/nodes.md#memory" in node.log
    assert not alive(node.pid_of("web worker"))


@pytest.mark.parametrize(
    ("own", "expected"), [(2, 2), (3, 3), (4, 4), (7, 7), (0, 5), (1, 5), (9, 5)]
)
def test_supervisor_derives_its_exit_code_from_an_agent_that_fails_to_start(
    start_node: Start, own: int, expected: int
) -> None:
    """Exit codes that identify a fixable problem are passed through. All others become 5."""
    node = start_node(STAND_IN_AGENT=f"exit {own}")
    assert node.wait_code() == expected
    assert "web server has stopped" in node.log


def test_a_killed_web_server_takes_the_node_down(start_node: Start, alive: Alive) -> None:
    node = start_node()
    node.wait_started()
    os.kill(node.pid_of("web pid"), signal.SIGKILL)
    assert node.wait_code() == 6
    assert node.signals() == ["agent SIGUSR2", "agent SIGTERM", "agent ended"]
    wait_until(lambda: not alive(node.pid_of("web worker")), "the worker's end")


def test_process_ignoring_sigterm_is_killed_at_the_deadline(
    start_node: Start, alive: Alive
) -> None:
    node = start_node(STAND_IN_WEB="stubborn", KVORUM_STOP_DEADLINE_MS="700")
    node.wait_started()
    started = time.monotonic()
    node.send(signal.SIGTERM)
    assert node.wait_code() == 1
    assert time.monotonic() - started >= 0.7
    assert "did not exit within 700 ms" in node.log
    for process in ("agent pid", "web pid", "web worker"):
        wait_until(
            lambda process=process: not alive(node.pid_of(process)), f"the end of the {process}"
        )


def test_a_second_signal_kills_at_once(start_node: Start, alive: Alive) -> None:
    node = start_node(STAND_IN_WEB="stubborn")
    node.wait_started()
    node.send(signal.SIGTERM)
    wait_until(lambda: "web SIGTERM" in node.events, "the first signal's effect")
    node.send(signal.SIGINT)
    assert node.wait_code() == 1
    wait_until(lambda: not alive(node.pid_of("web worker")), "the worker's end")


def test_no_process_outlives_a_killed_supervisor(start_node: Start, alive: Alive) -> None:
    node = start_node()
    node.wait_started()
    pids = [node.pid_of(what) for what in ("agent pid", "web pid", "web worker")]
    assert all(alive(pid) for pid in pids)
    node.send(signal.SIGKILL)
    node.wait_code()
    for pid in pids:
        wait_until(lambda pid=pid: not alive(pid), f"the end of {pid}")
    assert node.signals() == []


@pytest.mark.parametrize("which", ["KVORUM_API_BIND", "KVORUM_PEER_BIND"])
def test_address_in_use_is_reported_before_any_child_process_starts(
    start_node: Start, port: int, which: str
) -> None:
    setting = which.removeprefix("KVORUM_").lower()
    with socket.create_server(("127.0.0.1", port)):
        node = start_node(**{which: f"127.0.0.1:{port}"})
        assert node.wait_code() == 7
    assert f"can't listen on 127.0.0.1:{port} ({setting}): Address already in use" in node.log
    assert node.events == []


def test_orphaned_processes_are_reaped(start_node: Start) -> None:
    node = start_node(STAND_IN_AGENT="orphan", STAND_IN_SUBREAPER="1")
    node.wait_started()
    wait_until(lambda: any("agent orphan" in line for line in node.events), "the orphan")
    orphan = node.pid_of("agent orphan")
    wait_until(lambda: not os.path.exists(f"/proc/{orphan}"), "the orphan's end")  # noqa: PTH110 - a procfs path
