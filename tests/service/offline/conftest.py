"""The directory that most tests begin with."""

from pathlib import Path

import pytest

from tests.support.data_directories import data_directory


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Node n1 of three: five entries, three of them known to be committed and applied."""
    return data_directory(tmp_path / "n1")
