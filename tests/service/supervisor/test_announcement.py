"""A node's startup log messages."""

import logging

import pytest

from service.settings.table import Settings
from service.supervisor.launch import _announce


def test_a_start_claims_neither_members_nor_a_cache_that_it_has_not_seen(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """As in Compose, the node finds the others by DNS, and its Redis may not exist."""
    with caplog.at_level(logging.INFO):
        _announce(Settings(name="node2", discover="kvorum-nodes", redis_url="redis://redis"))
    assert "discover the cluster via DNS name kvorum-nodes" in caplog.text
    assert "bootstrap a cluster" not in caplog.text
    assert "Redis" not in caplog.text
