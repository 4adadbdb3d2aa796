"""A pytest plugin for ``make test-all`` that starts the longest work first.

Tests in a file often share nodes, so one worker runs the whole file. The tool runs share nothing,
and are handed out one at a time.
"""

import json
from collections import Counter
from pathlib import Path

import pytest
from xdist.remote import Producer
from xdist.scheduler import LoadScopeScheduling

DURATIONS = Path(__file__).parents[1] / "durations.json"
"""The seconds that each long test takes. A missing or outdated entry only delays the finish."""
RECORDED_SECONDS_MIN = 5
TOOL_RUNS = "tests/test_tool_runs.py"


def unit_of(test: str) -> str:
    """Return the name of the work that a worker has to take along with this test."""
    path = test.partition("::")[0]
    return test if path == TOOL_RUNS else path


class Scheduling(LoadScopeScheduling):
    """Hands out units in the order that they were collected in."""

    def _split_scope(self, nodeid: str) -> str:
        return unit_of(nodeid)


class Recorder:
    """Updates the durations of the tests that ran, and drops the files that are gone."""

    def __init__(self) -> None:
        self._seconds: Counter[str] = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Count a test's setup and teardown too."""
        self._seconds[report.nodeid] += report.duration

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Rewrite the file."""
        durations = {
            test: round(seconds)
            for test, seconds in (json.loads(DURATIONS.read_text()) | self._seconds).items()
            if seconds >= RECORDED_SECONDS_MIN
            and (session.config.rootpath / test.partition("::")[0]).exists()
        }
        DURATIONS.write_text(json.dumps(durations, indent=0, sort_keys=True) + "\n")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add ``--record-durations``."""
    parser.addoption("--record-durations", action="store_true", help=f"update {DURATIONS.name}")


def pytest_configure(config: pytest.Config) -> None:
    """Keep xdist from sorting by the number of tests, and record in the controller only."""
    config.option.loadscopereorder = False
    if config.getoption("record_durations") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder())


def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> Scheduling:
    """Replace the scheduler that ``--dist`` would choose."""
    return Scheduling(config, log)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Sort the selected tests by their unit's total time, keeping the order within each."""
    durations = json.loads(DURATIONS.read_text())
    seconds: Counter[str] = Counter()
    for item in items:
        seconds[unit_of(item.nodeid)] += durations.get(item.nodeid, 0)
    items.sort(key=lambda item: (-seconds[unit_of(item.nodeid)], unit_of(item.nodeid)))
