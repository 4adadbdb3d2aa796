"""``kvorum sidecar`` against a stand-in for a node. Its commands print what they see."""

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.cluster import wait_until
from tests.support.programs import Run, started
from tests.support.trial_node import PREFIX, TrialNode

pytestmark = pytest.mark.processes
FILES = "--dir=out", '--validate=! grep typo "$PWD/size" >&2'
RELOAD = "--reload=echo reload $(cat out/current/size); ! grep -q bad out/current/size"
RESTART = "--restart=echo restart $(cat out/current/size)"


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[TrialNode]:
    """A stand-in with ``size`` 1."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KVORUM_COPY_DIR", str(tmp_path / "copy"))
    with TrialNode(size=1) as made:
        yield made


@contextmanager
def running(node: TrialNode, *options: str) -> Iterator[Run]:
    """Start a sidecar, wait until it serves, and kill it at the end."""
    with started(node.url, "sidecar", "--prefix", PREFIX, *options) as run:
        run.wait_for_error("serving revision")
        yield run


def rejection(node: TrialNode, index: int) -> str:
    """Wait for the rejection of a revision, and return its rule."""
    report = node.reported(lambda one: one["Rejected"] and one["Rejected"]["Index"] == index)
    return str(report["Rejected"]["Rule"])


def test_rejected_changes_leave_the_old_files(node: TrialNode) -> None:
    """Only a failed reload reaches the program. No output of a command enters a report."""
    with running(node, *FILES, RELOAD) as run:
        assert "--validate exited with code 1" in rejection(node, node.write(size="typo"))
        assert rejection(node, node.write(size=None)) == "has no keys"
        assert "--reload exited with code 1" in rejection(node, node.write(size="bad"))
        assert [run.line(), run.line()] == ["reload bad", "reload 1"]
        run.process.terminate()
        assert run.end() == (128 + signal.SIGTERM, "")
    assert "typo" in run.errors
    assert "typo" not in str(node.reports)
    assert Path("out/current/size").stat().st_mode & 0o777 == 0o600


def test_only_first_and_unhealthy_instances_are_restarted(node: TrialNode) -> None:
    """A first instance is restarted again after a withdrawal, even one after the write."""
    with running(node, *FILES, RELOAD, RESTART, "--check=! grep sick out/current/size") as run:
        for size, back in ("2", "reload 1"), ("sick", "restart 1"):
            node.begin(size, size=size)
            assert run.line() == f"reload {size}"
            node.end()
            assert run.line() == back
        node.begin(size=3, first=True)
        assert [run.line(), run.line()] == ["reload 3", "restart 3"]
        index = node.write(size=3)
        node.end()
        node.reported(lambda one: one["Index"] == index and "Trial" not in one)
        node.write(size=1)
        assert run.line() == "restart 1"


def test_sigterm_removes_the_candidate_of_a_program_that_only_restarts(node: TrialNode) -> None:
    """Without ``--reload``, the cluster also learns that it must make batches."""
    with running(node, *FILES, RESTART) as run:
        node.begin(size=2)
        assert run.line() == "restart 2"
        assert node.reported()["Restarts"]
        run.process.terminate()
        assert run.end() == (128 + signal.SIGTERM, "restart 1\n")


def test_killed_sidecar_removes_its_candidate_when_it_starts_in_an_outage(node: TrialNode) -> None:
    """It remembers the restart. A further start leaves the program alone."""
    with running(node, *FILES, RELOAD, RESTART) as run:
        node.begin(size=2, first=True)
        assert [run.line(), run.line()] == ["reload 2", "restart 2"]
    node.shutdown()
    node.socket.close()
    for output in "restart 1\n", "":
        with running(node, *FILES, RELOAD, RESTART) as run:
            run.process.terminate()
            assert run.end()[1] == output
    assert len(list(Path("out/.versions").iterdir())) == 1


def test_new_token_in_the_file_replaces_the_old_one(node: TrialNode) -> None:
    """The old token's process says goodbye. So does the new one after SIGUSR1, but it serves on."""

    def goodbyes() -> list[str]:
        return [one["Token"] for one in node.reports if one.get("Goodbye")]

    Path("token").write_text("old")
    with running(node, *FILES, RELOAD, "--token-file=token") as run:
        Path("token").write_text("new")
        wait_until(lambda: goodbyes() == ["old"], "the goodbye of the old token")
        run.process.send_signal(signal.SIGUSR1)
        wait_until(lambda: goodbyes() == ["old", "new"], "the goodbye after the signal")
        node.write(size=2)
        assert run.line() == "reload 2"
