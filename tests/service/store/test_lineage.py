"""A node remembers whether it copied its state from another node."""

from contextlib import closing
from io import BytesIO
from pathlib import Path

import pytest

from service.features.state import REGISTRY
from service.store.disk import lineage
from service.store.machine import KvMachine
from service.store.rewrite import Rewrite


@pytest.mark.gate
def test_snapshot_index_survives_rewrites_and_restarts(tmp_path: Path) -> None:
    """Only installing a snapshot changes it."""
    with closing(KvMachine(tmp_path, REGISTRY, generation=3)) as machine:
        machine.apply([(1, 1, None), (2, 1, None)])
        assert machine.snapshot_index == 0
        snapshot = BytesIO()
        with closing(machine.capture()) as capture:
            capture.write(snapshot.write)
        snapshot.seek(0)
        machine.restore(2, 1, snapshot.read)
        machine.apply([(3, 1, None)])
        with closing(Rewrite(machine, tmp_path)) as rewrite:
            rewrite.prepare()
            rewrite.finish()
            machine.adopt()
    with closing(KvMachine(tmp_path, REGISTRY)) as machine:
        assert machine.snapshot_index == 2


def test_unrecorded_generation_is_unknown(tmp_path: Path) -> None:
    """An older version can install a snapshot without updating the record."""
    assert lineage.read(tmp_path, 2) is None
    lineage.record(tmp_path, 2, 0)
    assert [lineage.read(tmp_path, generation) for generation in (1, 2, 3)] == [0, 0, None]


@pytest.mark.gate
@pytest.mark.parametrize("generation", [1, 3])
def test_verdict_lasts_until_the_state_is_replaced(tmp_path: Path, generation: int) -> None:
    """A restart or a rewrite keeps the wrong data, but a Raft snapshot doesn't."""
    with closing(KvMachine(tmp_path, REGISTRY, generation)) as machine:
        machine.apply([(1, 1, None)])
        machine.record_verdict(generation, is_correct=False)
    with closing(KvMachine(tmp_path, REGISTRY)) as machine:
        assert machine.is_outvoted
        with closing(Rewrite(machine, tmp_path)) as rewrite:
            rewrite.prepare()
            rewrite.finish()
            machine.adopt()
    with closing(KvMachine(tmp_path, REGISTRY)) as machine:
        assert machine.is_outvoted
        snapshot = BytesIO()
        with closing(machine.capture()) as capture:
            capture.write(snapshot.write)
        snapshot.seek(0)
        machine.restore(1, 1, snapshot.read)
        machine.record_verdict(generation + 1, is_correct=False)  # about the previous file
        assert machine.snapshot_index == 1
        machine.record_verdict(generation + 2, is_correct=True)
    assert lineage.read(tmp_path, generation + 2) == 0
