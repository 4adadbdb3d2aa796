"""A log that an earlier version applied leads to the same state in this one."""

import zlib
from pathlib import Path

import msgspec
import pytest

from service.features.state import REGISTRY
from service.store.machine import KvMachine

RELEASED = sorted(Path(__file__).parent.glob("level-*.txt"))
RECORDED = [listing.with_suffix(".log") for listing in RELEASED]


@pytest.mark.slow
@pytest.mark.parametrize("path", RECORDED, ids=lambda path: path.stem)
def test_replaying_the_log_of_a_release_gives_its_recorded_state_digests(
    path: Path, tmp_path: Path
) -> None:
    """After each batch of a recorded log the state has the digest that the recording version had.

    Otherwise nodes of both versions would hold different states during a rolling upgrade. What is
    to behave differently needs a feature level (CONTRIBUTING.md).
    """
    recorded = msgspec.msgpack.decode(zlib.decompress(path.read_bytes()))
    machine = KvMachine(tmp_path, REGISTRY)
    kinds = set()
    for number, (batch, digest) in enumerate(recorded):
        first = machine.applied_index + 1
        machine.apply([(first + offset, term, data) for offset, (term, data) in enumerate(batch)])
        place = f"batch {number}, index {first} to {machine.applied_index}"
        assert machine.digest().sha256 == digest, place
        kinds |= {data[10] for _, data in batch if data is not None}
    machine.close()
    assert len(kinds) >= 24, "some kind of command was not recorded"
