"""The sidecar deletes old versions of its files, but not while a rollout may need them."""

import os
from collections.abc import Iterator
from pathlib import Path
from queue import Empty
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from kvorum.cli.sidecar import command, runner
from kvorum.live.canary import RolloutTracker
from tests.support.polling import wait_until
from tests.support.settings_node import PREFIX, FakeSettingsNode


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeSettingsNode]:
    """A fake node with a password and an active rollout."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KVORUM_COPY_DIR", str(tmp_path / "copy"))
    with FakeSettingsNode(password="old") as made:
        yield made


def run_sidecar(node: FakeSettingsNode, scenario: Iterator[float]) -> None:
    """Run a sidecar in this process, with a fake clock for its main loop.

    :param scenario: yields the seconds that pass before each iteration of the loop.
    """
    clock = Mock()
    clock.monotonic.return_value = 0.0

    def wait(**_timeout: float) -> None:
        if (seconds := next(scenario, None)) is None:
            raise SystemExit(0)
        clock.monotonic.return_value += seconds
        raise Empty

    arguments = [f"--http-addr={node.url}", f"--prefix={PREFIX}", "--dir=out"]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(runner, "time", clock)
        patch.setattr(runner, "SimpleQueue", lambda: Mock(get=wait))
        # Leave the test process's signal handlers, logging, and umask alone.
        patch.setattr(runner, "signal", Mock())
        patch.setattr(command, "logging", Mock())
        patch.setattr(command, "show_warnings", Mock())
        patch.setattr(os, "umask", Mock())
        result = CliRunner().invoke(command.sidecar, arguments, catch_exceptions=False)
    assert result.exit_code == 0, result.output


def write_password(node: FakeSettingsNode, password: str) -> None:
    """Write the key, and wait until the sidecar reports the new revision."""
    index = node.write(password=password)
    wait_until(lambda: node.reports and node.reports[-1]["Index"] == index, "the write is applied")


def passwords_on_disk() -> set[str]:
    """Return the password from every version."""
    return {file.read_text() for file in Path("out/.versions").glob("*/password")}


@pytest.mark.gate
def test_old_version_is_kept_until_the_rollout_is_over(node: FakeSettingsNode) -> None:
    """It survives the confirmation period and is deleted shortly afterward."""

    def scenario() -> Iterator[float]:
        write_password(node, "new")
        node.wait_for_several_reports()
        yield 3600
        assert passwords_on_disk() == {"old", "new"}

        node.receipt = {"Next": None}
        # Each write triggers a report. By the third, the response to the second has been handled.
        for _ in range(3):
            write_password(node, "new")
        yield runner.RETENTION_SECONDS - 1
        assert passwords_on_disk() == {"old", "new"}
        yield 1
        assert passwords_on_disk() == {"new"}

    run_sidecar(node, scenario())


def test_old_version_is_deleted_after_a_direct_write(node: FakeSettingsNode) -> None:
    """The retention period starts with the change, however long the sidecar has been running."""
    node.receipt = {"Next": None}

    def scenario() -> Iterator[float]:
        yield runner.RETENTION_SECONDS - 1
        write_password(node, "new")
        yield runner.RETENTION_SECONDS - 1
        assert passwords_on_disk() == {"old", "new"}
        yield 1
        assert passwords_on_disk() == {"new"}

    run_sidecar(node, scenario())


def test_outage_does_not_end_a_rollout() -> None:
    """The rollout can still be reverted when the cluster is back."""
    receipts = RolloutTracker(None, 30, Mock())
    receipts.receive({"Index": 1, "Next": 2}, "cluster")
    receipts.on_report_failed()
    assert receipts.has_active_rollout
