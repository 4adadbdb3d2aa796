"""What applies to all tests.

``--quick`` selects a part of the tests that takes less than two minutes, for daily work.
It runs the first cases of each test, and no tests that draw many random cases, try all orders of
events, or start processes.
"""

import gc
import sys
from collections import Counter
from typing import Any

import pytest
from hypothesis import Phase, settings

# A mutant only needs one failing case. The search for the smallest one can take minutes.
settings.register_profile("mutants", phases=(Phase.explicit, Phase.generate))

CASES = 2
"""How many cases of a parametrized test are run."""
THOROUGH = (
    "tests/docs/",
    "tests/processes/",
    "tests/raft/docs/",
    "tests/raft/exploration/",
    "tests/raft/sim/",
    "tests/raft/test_scenarios.py",
    "tests/raft/transport/test_http_failures.py",
    "tests/service/agent/test_early_results.py",
    "tests/service/agent/test_bootstrap_random.py",
    "tests/service/store/test_acl_model.py",
    "tests/service/store/test_model.py",
    "tests/service/worker/test_fuzz.py",
    "tests/benchmarks/test_micro.py",
    "tests/test_mutants_service.py",
)
MARKERS = ("docker", "processes", "slow")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option."""
    parser.addoption("--quick", action="store_true", help="run a part that takes two minutes")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leave out what takes long."""
    if not config.getoption("--quick"):
        return
    seen: Counter[str] = Counter()
    kept, left_out = [], []
    for item in items:
        function = item.nodeid.partition("[")[0]
        seen[function] += 1
        long = function.startswith(THOROUGH) or any(map(item.get_closest_marker, MARKERS))
        (left_out if long or seen[function] > CASES else kept).append(item)
    config.hook.pytest_deselected(items=left_out)
    items[:] = kept


def pytest_collection_finish() -> None:
    """Hide the collected tests from the garbage collector.

    Otherwise each full collection pauses the running test for a third of a second. Many tests run
    Raft nodes in this process, with timeouts that are shorter than that.
    """
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True, scope="session")
def _compile_each_route_once() -> None:
    """Reuse the functions that Werkzeug compiles for ``url_for``.

    Each test of the API creates its own application. Compiling two functions for each route would
    take three quarters of the time of such a test.
    """
    if routing := sys.modules.get("werkzeug.routing"):
        compile_builder, builders = routing.Rule._compile_builder, {}

        def cached(rule: Any, append_unknown: bool = True) -> Any:
            key = (*rule._trace, repr(rule.defaults), append_unknown)
            if key not in builders:
                builders[key] = compile_builder(rule, append_unknown)
            return builders[key]

        routing.Rule._compile_builder = cached


@pytest.fixture(autouse=True)
def _whole_log_budget() -> None:
    """Earlier tests must not use up the lines that a test expects in the log."""
    if logs := sys.modules.get("service.process.logs"):
        logs.BUDGET.used.clear()
