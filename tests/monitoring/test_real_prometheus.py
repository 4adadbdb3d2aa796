"""The short form of ``python -m tests.tools alerts``."""

from pathlib import Path

import pytest

from tests.support.prometheus import MISSING, REASON
from tests.tools.processes.alerts import run


@pytest.mark.processes
@pytest.mark.skipif(MISSING, reason=REASON)
def test_real_faults_cause_their_alerts(tmp_path: Path) -> None:
    """The dashboard has data, and eight alerts fire, each after its fault."""
    run(tmp_path, quick=True)
