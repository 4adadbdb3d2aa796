"""Helpers for the async tests, which AnyIO's pytest plugin runs."""

import asyncio
from typing import Any

import pytest

on_both_loops = pytest.mark.parametrize(
    "anyio_backend",
    [
        pytest.param(("asyncio", {"debug": True}), id="asyncio"),
        pytest.param(("asyncio", {"debug": True, "use_uvloop": True}), id="uvloop"),
    ],
)
"""Runs a test on both asyncio's event loop and uvloop, in debug mode."""


def other_tasks() -> set[asyncio.Task[Any]]:
    """Return all unfinished tasks, except for those that AnyIO uses to run the test."""
    return {
        task
        for task in asyncio.all_tasks()
        if not task.get_coro().__qualname__.startswith("TestRunner.")
    }
