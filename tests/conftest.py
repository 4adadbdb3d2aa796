"""What applies to all tests."""

import gc
import logging
import sys
from collections.abc import Iterator

import pytest
from hypothesis import settings

# On a busy machine, any example may be slow. In CI, Hypothesis has no deadline anyway.
settings.register_profile("default", settings.get_profile("default"), deadline=None)


def pytest_collection_finish() -> None:
    """Hide the collected tests from the garbage collector.

    Otherwise each full collection pauses the running test for a third of a second. Many tests run
    Raft nodes in this process, with timeouts that are shorter than that.
    """
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def _same_logging() -> Iterator[None]:
    """A test's log must not depend on earlier tests, which use up lines and change the level."""
    if logs := sys.modules.get("service.process.logs"):
        logs.BUDGET.used.clear()
    level = logging.getLogger().level
    yield
    logging.getLogger().setLevel(level)
