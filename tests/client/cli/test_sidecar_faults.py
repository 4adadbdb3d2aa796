"""Randomized test of a real sidecar under writes, reverts, rollouts, failures, and kills."""

import random
import signal
from contextlib import ExitStack, suppress
from itertools import pairwise
from pathlib import Path

import pytest

from tests.client.cli.test_sidecar import running
from tests.support.polling import wait_until
from tests.support.settings_node import FakeSettingsNode, Report

pytestmark = pytest.mark.processes
STEPS = 40
LOAD = "echo $(cat out/current/size out/current/db/size) >> loads"
OPTIONS = (
    "--dir=out",
    '--validate=test ! -e "$FAULTS/validate"',
    f"--reload=test ! -e faults/before-load && {LOAD} && test ! -e faults/after-load",
    f"--restart=test ! -e faults/restart && {LOAD}",
)


def loads() -> list[str]:
    """Return the pair of values that the application read on each load."""
    return Path("loads").read_text().splitlines()


def claim_of(report: Report) -> int:
    """Return the revision for which a report would be listed as current, or 0."""
    is_trying = "Trial" in report and not report["Trial"]["Rejected"]
    return 0 if report["Rejected"] or is_trying else int(report["Index"])


class Reports(list[Report]):
    """A report list that records the application's load count as each report arrives."""

    def append(self, report: Report) -> None:
        """Record an incoming report."""
        super().append(report | {"Loads": len(loads())})


class Driver:
    """The random operations in a test run.

    :ivar values: the value of both keys at each revision.
    """

    def __init__(self, node: FakeSettingsNode, sidecars: ExitStack, seed: int) -> None:
        self.values: dict[int, int] = {}
        self._node = node
        self._sidecars = sidecars
        self._rng = random.Random(seed)
        self._store(0)
        self._run = sidecars.enter_context(running(node, *OPTIONS))

    def step(self) -> None:
        """Take a random step, and give the sidecar a random number of reports to react."""
        steps = self._write, self._revert, self._trial, self._fail, self._edit, self._kill
        (step,) = self._rng.choices([*steps, self._heal], [5, 4, 4, 3, 2, 1, 4])
        step()
        for _ in range(self._rng.choice([0, 2, 5, 8])):
            self._node.wait_for_report()

    def converge(self) -> None:
        """Clear all faults, and wait for the application and files to catch up."""
        self._node.end()
        self._heal()
        wanted = str(self.values[self._node.revision])

        def has_arrived(report: Report) -> bool:
            with suppress(FileNotFoundError):
                files = [Path("out/current", name).read_text() for name in ("size", "db/size")]
                is_loaded = files == [wanted] * 2 and loads()[-1] == wanted * 2
                return is_loaded and claim_of(report) == self._node.revision
            return False

        wait_until(lambda: has_arrived(self._node.reports[-1]), "the newest keys are loaded")

    def _store(self, value: int) -> None:
        self.values[self._node.write(**{"size": value, "db/size": value})] = value

    def _write(self) -> None:
        self._store(self._rng.randrange(5))

    def _revert(self) -> None:
        self._store(list(self.values.values())[-2:][0])

    def _trial(self) -> None:
        if self._node.trial:
            self._node.end()
        else:
            keys = dict.fromkeys(("size", "db/size"), self._rng.randrange(5))
            self._node.begin(str(self._node.index), first=self._rng.random() < 0.5, **keys)

    def _fail(self) -> None:
        fault = self._rng.choice(["validate", "before-load", "after-load", "restart"])
        Path("faults", fault).touch()

    def _heal(self) -> None:
        for fault in Path("faults").iterdir():
            fault.unlink()
        self._run.process.send_signal(signal.SIGHUP)

    def _edit(self) -> None:
        file = Path("out/current", self._rng.choice(["size", "db/size"]))
        if self._rng.random() < 0.5:
            file.unlink(missing_ok=True)
        else:
            file.write_text("edited")

    def _kill(self) -> None:
        self._sidecars.close()
        Path("faults/validate").unlink(missing_ok=True)  # startup needs a valid version
        self._run = self._sidecars.enter_context(running(self._node, *OPTIONS))


@pytest.mark.parametrize("seed", list(range(20)))
def test_sidecar_reports_accurate_revisions_and_converges(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each newly reported revision was really loaded at some point since the previous report."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KVORUM_COPY_DIR", str(tmp_path / "copy"))
    monkeypatch.setenv("FAULTS", str(tmp_path / "faults"))
    Path("faults").mkdir()
    Path("loads").write_text("00\n")
    with FakeSettingsNode() as node, ExitStack() as sidecars:
        node.reports = Reports()
        driver = Driver(node, sidecars, seed)
        for _ in range(STEPS):
            driver.step()
        driver.converge()
    for before, report in pairwise(node.reports):
        if (revision := claim_of(report)) not in {0, claim_of(before)}:
            had = loads()[before["Loads"] - 1 : report["Loads"]]
            assert str(driver.values[revision]) * 2 in had, (before, report)
