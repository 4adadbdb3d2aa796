"""Fixtures for the tests of the API."""

from collections.abc import Callable
from typing import Any

import pytest


@pytest.fixture(params=["fast", "flask"])
def call(request: pytest.FixtureRequest, worker: Any) -> Callable[..., Any]:
    """Sends a request through the fast path, or to Flask alone."""
    app = worker.fast if request.param == "fast" else worker.app
    return lambda *arguments, **headers: worker.call(*arguments, app=app, **headers)
