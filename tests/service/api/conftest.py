"""Fixtures for the HTTP API tests."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest


@pytest.fixture(params=["server", "flask"])
def call(request: pytest.FixtureRequest, worker: Any) -> Callable[..., Any]:
    """Return a request function, parametrized over the real HTTP server and plain Flask."""
    return partial(worker.call, app=worker.app if request.param == "flask" else None)
