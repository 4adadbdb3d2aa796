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
