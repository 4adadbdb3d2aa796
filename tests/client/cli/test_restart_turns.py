"""``kvorum exec`` and the sidecar wait for their turn to restart, against a fake node."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvorum.cli.programs.restarts import restart_delays
from tests.support.polling import wait_until
from tests.support.programs import Run, started
from tests.support.settings_node import PREFIX, FakeSettingsNode

pytestmark = pytest.mark.processes

QUICK = """
import functools, runpy, sys, kvorum.live.turns, kvorum.cli.programs.restarts as restarts
kvorum.live.planning.queue.UNREACHABLE_SECONDS = 3
kvorum.live.turns.POLL_SECONDS = restarts.QUIET_SECONDS = restarts.RESTART_DELAY_SECONDS = 0.05
kvorum.Timings = functools.partial(kvorum.Timings, check_seconds=0.1)
sys.argv[:4] = ["kvorum"]
runpy.run_module("kvorum", run_name="__main__")
"""
CHECK = "--check=test ! -e sick", "--start-period=600"


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeSettingsNode]:
    """A fake node with ``size`` set to 1, where another instance is restarting."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KVORUM_COPY_DIR", str(tmp_path / "copy"))
    with FakeSettingsNode(size=1) as made:
        made.receipt["Ahead"] = 1
        yield made


@contextmanager
def running(node: FakeSettingsNode, *options: str, command: str = "exec") -> Iterator[Run]:
    """Start a healthy application that prints its size whenever it's restarted."""
    before = [sys.executable, "-c", QUICK]
    arguments = node.url, command, "--prefix", PREFIX, *CHECK, *options
    if command == "exec":
        program = started(
            *arguments, "--env-prefix=", script="echo $SIZE; exec sleep 600", before=before
        )
    else:
        restart = "--restart=cat out/current/size; echo; ! grep -q bad out/current/size"
        program = started(*arguments, "--dir=out", restart, before=before)
    with program as run:
        assert command != "exec" or run.line() == "1"
        node.wait_for_report(lambda report: report["Index"] and report["Check"]["Passed"])
        yield run


def is_waiting(node: FakeSettingsNode) -> bool:
    """Wait until the process has asked for a turn twice more."""
    return all(node.wait_for_report(lambda it: it.get("WantsPlace")) for _ in range(2))


@pytest.mark.parametrize("command", ["exec", "sidecar"])
@pytest.mark.gate
def test_a_restart_waits_for_a_turn_and_keeps_it_until_the_check_passes(
    node: FakeSettingsNode, command: str
) -> None:
    """It then uses the last valid keys, even if a mistake came after them."""
    with running(node, command=command) as run:
        node.write(size=2)
        assert is_waiting(node)
        node.write(size=3)
        node.write(size=None)
        assert is_waiting(node)
        assert node.reports[-1]["Index"] == 1
        node.receipt["Ahead"] = 0
        assert run.line() == "3"
        node.wait_for_report(lambda report: report["Turn"] == "idle" and report["Index"] == 3)
    restarted = [report for report in node.reports if report["Index"] == 3]
    assert all(it["Turn"] == "restarting" or it["Check"]["Passed"] for it in restarted)


def test_deleting_every_key_during_the_wait_keeps_the_last_complete_ones(
    node: FakeSettingsNode,
) -> None:
    with running(node) as run:
        node.write(size=2, other=1)
        assert is_waiting(node)
        node.write(size=3)
        node.write(size=None)
        node.write(other=None)
        node.receipt["Ahead"] = 0
        assert run.line() == "3"


def test_a_mistake_in_the_same_burst_does_not_skip_the_queue(node: FakeSettingsNode) -> None:
    with running(node) as run:
        with node.changed:
            node.write(size=2)
            node.write(path="x")
        node.wait_for_report(lambda report: report["Rejected"] or report["Turn"] == "waiting")
        node.wait_for_several_reports()
        run.process.terminate()
        assert run.end()[1] == ""


def test_a_change_that_is_reverted_during_the_wait_restarts_nothing(node: FakeSettingsNode) -> None:
    with running(node) as run:
        node.write(size=2)
        assert is_waiting(node)
        index = node.write(size=1)
        node.receipt["Ahead"] = 0
        node.wait_for_report(lambda report: (report["Index"], report["Turn"]) == (index, "idle"))
        run.process.terminate()
        assert run.end()[1] == ""


def test_an_instance_that_becomes_unhealthy_stops_waiting(node: FakeSettingsNode) -> None:
    with running(node) as run:
        node.write(size=2)
        assert is_waiting(node)
        Path("sick").touch()
        assert run.line() == "2"


def test_a_canary_goes_first_and_needs_another_turn_after_an_abort(node: FakeSettingsNode) -> None:
    with running(node) as run:
        node.begin(size=2)
        node.wait_for_report(lambda it: it.get("GoesFirst") and it["Turn"] == "waiting")
        node.receipt["Ahead"] = 0
        assert run.line() == "2"
        node.wait_for_report(lambda it: "Trial" in it and it["Turn"] == "idle")
        node.receipt["Ahead"] = 1
        node.end()
        node.wait_for_report(lambda it: "GoesFirst" not in it and it["Turn"] == "waiting")
        node.receipt["Ahead"] = 0
        assert run.line() == "1"


def test_a_new_process_takes_up_a_turn_until_its_check_passes(node: FakeSettingsNode) -> None:
    """Otherwise, a change during a deploy would stop the only instance that's serving."""
    with running(node):
        node.wait_for_report(lambda report: report["Turn"] == "idle")
    assert node.reports[0]["Turn"] == "restarting"


def test_a_process_without_a_check_takes_no_turns(node: FakeSettingsNode) -> None:
    """Each of its turns would last for the whole start period."""
    arguments = node.url, "exec", "--prefix", PREFIX, "--env-prefix="
    before = [sys.executable, "-c", QUICK]
    with started(*arguments, script="echo $SIZE; exec sleep 600", before=before) as run:
        assert run.line() == "1"
        node.write(size=2)
        assert run.line() == "2"
    assert not any("Turn" in report for report in node.reports)


def test_the_sidecar_needs_a_turn_to_retry_a_failed_restart(node: FakeSettingsNode) -> None:
    """Each attempt stops the application twice."""
    with running(node, command="sidecar") as run:
        node.receipt["Ahead"] = 0
        node.write(size="bad")
        assert run.line() == "bad"
        node.receipt["Ahead"] = 1
        assert run.line() == "1"
        assert is_waiting(node)


def test_the_sidecar_repairs_its_files_at_once_but_restarts_in_its_turn(
    node: FakeSettingsNode,
) -> None:
    """A tool that manages the hosts can overwrite them everywhere at once."""
    with running(node, command="sidecar") as run:
        Path("out/current/size").unlink()
        assert is_waiting(node)
        assert Path("out/current/size").read_text() == "1"
        node.receipt["Ahead"] = 0
        assert run.line() == "1"
        node.wait_for_report(lambda report: report["Turn"] == "idle")


def test_a_restarted_sidecar_needs_a_turn_for_the_change_that_it_missed(
    node: FakeSettingsNode,
) -> None:
    """Until then, it neither counts as down nor claims to have the change."""
    with running(node, command="sidecar"):
        pass
    index = node.write(size=2)
    node.reports.clear()
    arguments = node.url, "sidecar", "--prefix", PREFIX, *CHECK, "--dir=out"
    restart = "--restart=cat out/current/size; echo"
    with started(*arguments, restart, before=[sys.executable, "-c", QUICK]) as run:
        assert is_waiting(node)
        assert Path("out/current/size").read_text() == "1"
        assert {it["Turn"] for it in node.reports if it.get("WantsPlace")} == {"waiting"}
        assert all(it["Index"] < index for it in node.reports)
        node.receipt["Ahead"] = 0
        run.wait_for_error("serving revision")
        assert Path("out/current/size").read_text() == "2"
        assert run.line() == "2"
        node.wait_for_report(lambda report: (report["Index"], report["Turn"]) == (index, "idle"))


def test_a_restarted_sidecar_does_not_wait_if_its_application_is_down(
    node: FakeSettingsNode,
) -> None:
    with running(node, command="sidecar"):
        Path("sick").touch()
    node.write(size=2)
    arguments = node.url, "sidecar", "--prefix", PREFIX, *CHECK, "--dir=out"
    with started(*arguments, "--restart=cat out/current/size; echo") as run:
        assert run.line() == "2"


def test_the_sidecar_repairs_its_files_during_an_outage(node: FakeSettingsNode) -> None:
    with running(node, command="sidecar") as run:
        node.refused = ("/",)
        Path("out/current/size").unlink()
        assert run.line() == "1"


@pytest.mark.parametrize("command", ["exec", "sidecar"])
def test_a_process_that_is_stopped_in_its_turn_says_so(
    node: FakeSettingsNode, command: str
) -> None:
    with running(node, command=command) as run:
        node.receipt["Ahead"] = 0
        Path("sick").touch()
        node.write(size=2)
        assert run.line() == "2"
        run.process.terminate()
        run.end()
    last = next(report for report in node.reports if report.get("Goodbye"))
    assert (last["Turn"], last["Stopped"]) == ("restarting", True)


@pytest.mark.parametrize("reason", ["older cluster", "reports fail", "--restart-delay=0"])
def test_a_change_arrives_without_turns(node: FakeSettingsNode, reason: str) -> None:
    with running(node, *[reason] * reason.startswith("--")) as run:
        node.receipt = {} if reason == "older cluster" else node.receipt
        node.refused = ("/v1/clients",) * (reason == "reports fail")
        node.write(size=2)
        assert run.line() == "2"


def test_instances_that_share_no_queue_restart_at_different_times() -> None:
    """That includes those with a group or a prefix of their own."""
    waits = [restart_delays(5)[0] for _ in range(200)]
    assert 1 <= min(waits) < 2
    assert 5 < max(waits) <= 6


def test_sigterm_ends_the_wait(node: FakeSettingsNode) -> None:
    with running(node) as run:
        node.write(size=2)
        assert is_waiting(node)
        run.process.terminate()
        assert run.end()[1] == ""
    wait_until(lambda: any(report.get("Goodbye") for report in node.reports), "a goodbye")
