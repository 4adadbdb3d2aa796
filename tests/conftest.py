"""What applies to all tests."""

import gc
import sys
from typing import Any

import pytest
from hypothesis import Phase, settings

# A mutant only needs one failing case. The search for the smallest one can take minutes.
settings.register_profile("mutants", phases=(Phase.explicit, Phase.generate))


def pytest_collection_finish() -> None:
    """Hide the collected tests from the garbage collector.

    Otherwise each full collection pauses the running test for a third of a second. Many tests run
    Raft nodes in this process, with timeouts that are shorter than that.
    """
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True, scope="session")
def _compile_each_route_once() -> None:
    """Reuse what Werkzeug compiles for a route.

    Each test of the API creates its own application. Compiling all routes again would take most of
    the time of such a test.
    """
    if routing := sys.modules.get("werkzeug.routing"):
        compile_rule, compiled = routing.Rule.compile, {}
        results = ("arguments", "_parts", "_trace", "_converters", "_build", "_build_unknown")

        def cached(rule: Any) -> None:
            key = (rule.rule, rule.merge_slashes, repr(rule.defaults))
            if key not in compiled:
                compile_rule(rule)
                compiled[key] = {name: getattr(rule, name) for name in results}
            vars(rule).update(compiled[key])

        routing.Rule.compile = cached


@pytest.fixture(autouse=True)
def _whole_log_budget() -> None:
    """Earlier tests must not use up the lines that a test expects in the log."""
    if logs := sys.modules.get("service.process.logs"):
        logs.BUDGET.used.clear()
