"""Real nodes on loopback: every test starts its own processes and ends exactly those."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import Cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Three nodes, healthy."""
    made = Cluster(tmp_path)
    try:
        made.start_all()
        yield made
    finally:
        made.kill_all()
