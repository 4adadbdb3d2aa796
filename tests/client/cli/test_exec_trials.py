"""``kvorum exec`` during a rollout, against a fake node."""

import signal
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from kvorum.cli.programs.exec_command import program_name
from tests.support.cluster import alive
from tests.support.polling import wait_until
from tests.support.programs import Run, started
from tests.support.settings_node import PREFIX, FakeSettingsNode

pytestmark = pytest.mark.processes
SHOW = 'echo "size $SIZE"; case $SIZE in 0) exit 7;; 9) exit 0;; esac; exec sleep 600'
QUICK = """
import functools, runpy, sys, kvorum
times = {
    "check_seconds": 0.1, "report_seconds": 0.5, "canary_seconds": 3600, "shutdown_seconds": 30
}
kvorum.Timings = functools.partial(kvorum.Timings, **times)
sys.argv[:4] = ["kvorum"]
runpy.run_module("kvorum", run_name="__main__")
"""
"""A script that runs the CLI with a shorter health check interval."""


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeSettingsNode]:
    """A fake node with ``size`` set to 1."""
    monkeypatch.setenv("KVORUM_COPY_DIR", str(tmp_path))
    with FakeSettingsNode(size=1) as made:
        yield made


def running(node: FakeSettingsNode, *options: str) -> AbstractContextManager[Run]:
    """Start the application with a restart delay that's longer than any test."""
    arguments = ["exec", "--prefix", PREFIX, "--env-prefix=", "--restart-delay=86400", *options]
    return started(node.url, *arguments, script=SHOW, before=[sys.executable, "-c", QUICK])


def test_exec_restarts_the_program_with_the_new_values_when_a_rollout_begins(
    node: FakeSettingsNode,
) -> None:
    """Aborting causes another restart, but promoting doesn't."""
    with running(node) as run:
        assert run.line() == "size 1"
        node.begin("7", size=2)
        assert run.line() == "size 2"
        node.end()
        assert run.line() == "size 1"
        node.begin("8", size=3)
        assert run.line() == "size 3"
        index = node.write(size=3)
        node.end()
        node.wait_for_report(lambda report: report["Index"] == index and "Trial" not in report)
        run.process.terminate()
        assert run.end() == (128 + signal.SIGTERM, "")
    assert "restarting the process with rollout 8" in run.errors


@pytest.mark.parametrize(
    ("size", "code", "advice"),
    [(0, 7, ""), (9, 0, "; if that is normal, use kvorum exec --may-end")],
)
def test_exec_reports_one_crash_in_a_rollout_and_rejects_the_change_at_the_second(
    node: FakeSettingsNode, size: int, code: int, advice: str
) -> None:
    """Exit code 0 counts too. The old values are restored without waiting for the cluster."""
    with running(node) as run:
        assert run.line() == "size 1"
        node.begin(size=size)
        assert [run.line() for _ in range(3)] == [f"size {size}", f"size {size}", "size 1"]
        last = node.wait_for_several_reports()
        assert last["Trial"]["Rejected"]["Rule"] == f"the process exited with code {code}{advice}"
        assert last["Trial"]["Crashed"]
        crash = next(report for report in node.reports if report.get("Crash"))
        assert (crash["Crash"], crash["Unexplained"]) == (f"exit code {code}", code == 0)
        assert (crash["Trial"]["Rejected"], crash["ID"] == last["ID"]) == (None, False)
        run.process.terminate()
        assert run.end() == (128 + signal.SIGTERM, "")


def test_exec_exits_if_the_program_crashes_in_a_rollout_that_changes_no_value(
    node: FakeSettingsNode,
) -> None:
    """There are no values to fall back to, so the command exits on the second crash."""
    with running(node) as run:
        assert run.line() == "size 1"
        node.begin(size=1)
        node.wait_for_report(lambda report: "Trial" in report)
        run.process.send_signal(signal.SIGUSR1)
        assert run.line() == "size 1"
        run.process.send_signal(signal.SIGUSR1)
        assert run.end() == (128 + signal.SIGUSR1, "")
    assert any(
        report.get("Crash") == f"exit code {128 + signal.SIGUSR1}" for report in node.reports
    )


def test_the_health_check_command_gets_the_current_environment_variables(
    node: FakeSettingsNode,
) -> None:
    """Its output is discarded because it may contain a value."""
    check = "--check=echo hunter2; echo hunter2 >&2; exit $((SIZE - 1))"
    with running(node, check, "--start-period=0") as run:
        node.wait_for_report(lambda report: report["Check"]["Passed"] is not None)
        node.begin(size=4)
        node.wait_for_report(
            lambda report: report["Check"]["Problem"] == "the health check exited with code 3"
        )
        node.end()
        node.wait_for_report(lambda report: not report["Check"]["Failing"])
        run.process.terminate()
        assert "hunter2" not in run.end()[1] + run.errors


def test_a_check_that_hangs_is_killed(node: FakeSettingsNode, tmp_path: Path) -> None:
    """Its children are killed, too. Within the start period, the instance is not failing."""
    pids = tmp_path / "pids"
    pids.touch()
    with running(node, f"--check=sleep 600 & echo $! >> {pids}; wait", "--start-period=600") as run:
        wait_until(lambda: len(pids.read_text().split()) > 1, "a second check has begun")
        assert node.wait_for_report()["Check"] == {"Failing": False, "Passed": None, "Problem": ""}
        wait_until(lambda: not alive(int(pids.read_text().split()[0])), "the first check is gone")
        run.process.terminate()
        run.end()
    wait_until(lambda: not any(alive(int(pid)) for pid in pids.read_text().split()), "all are gone")


def test_exec_does_not_rerun_a_program_that_may_end_during_a_rollout(
    node: FakeSettingsNode,
) -> None:
    """It doesn't reject the canary values either."""
    with running(node, "--may-end") as run:
        assert run.line() == "size 1"
        node.begin(size=9)
        assert run.end() == (0, "size 9\n")
    assert any(report.get("Goodbye") for report in node.reports)


def test_once_option_never_restarts_the_program(node: FakeSettingsNode) -> None:
    """Reports keep the revision that the job started with."""
    with running(node, "--once", "--restart-delay=0", "--group=eu") as run:
        assert run.line() == "size 1"
        node.write(size=2)
        node.begin(size=3)
        expected = {"Index": 1, "Rollouts": False, "Restarts": False, "Group": "sh/eu"}
        assert expected.items() <= node.wait_for_several_reports().items()
        run.process.terminate()
        assert run.end() == (128 + signal.SIGTERM, "")


def test_program_without_a_check_is_not_healthy_while_starting(node: FakeSettingsNode) -> None:
    """Otherwise the next batch would restart while this program is still starting."""
    with running(node, "--start-period=600"):
        node.begin(size=2)
        report = node.wait_for_report(lambda report: "Trial" in report)
    assert report["Check"] == {"Failing": False, "Passed": None, "Problem": ""}
    assert (report["Restarts"], report["StartPeriod"]) == (True, 600)


def test_any_health_check_status_except_503_ends_the_startup_grace_period(
    node: FakeSettingsNode,
) -> None:
    """The health check URL can refer to the application's environment variables."""
    node.write(size=503)
    with running(node, f"--check={node.url}/status/$SIZE", "--start-period=600"):
        assert not any(node.wait_for_several_reports()["Check"]["Failing"] for _ in range(3))
        node.begin("7", size=500)
        node.wait_for_report(
            lambda report: report["Check"]["Problem"] == "the health check returned status 500"
        )
        node.begin("8", size=200)
        node.wait_for_report(lambda report: report["Check"]["Passed"] is not None)


def test_a_program_is_named_after_its_script_and_not_its_interpreter() -> None:
    """Scripts that share an interpreter get separate groups, and port numbers are ignored."""
    commands = ["/bin/web -m 64 -p 81", "java -Da=b.jar -jar /a/shop.jar 81", "python3 -m shop 81"]
    assert [program_name(tuple(command.split())) for command in commands] == [
        "web",
        "shop.jar",
        "shop",
    ]


@pytest.mark.parametrize("options", [[], ["--pass-token"]])
def test_exec_passes_credentials_to_the_program_only_on_request(
    node: FakeSettingsNode, options: list[str]
) -> None:
    """The fencing token of a surrounding ``kvorum lock`` always reaches the program."""
    names = "KVORUM_HTTP_TOKEN", "CONSUL_HTTP_TOKEN", "CONSUL_HTTP_TOKEN_FILE", "KVORUM_HTTP_AUTH"
    before = ["env", "KVORUM_LOCK_TOKEN=7", *(f"{name}=hunter2" for name in names)]
    arguments = "exec", "--prefix", PREFIX, "--env-prefix=APP_", *options
    with started(node.url, *arguments, script="env", before=before) as run:
        _, shown = run.end()
    assert {"APP_SIZE=1", "KVORUM_LOCK_TOKEN=7"} <= set(shown.split())
    assert shown.count("hunter2") == (len(names) if options else 0)
