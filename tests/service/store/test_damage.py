"""Corrupt state pages are reported, and never served or replicated."""

from pathlib import Path

import pytest

from service.domain.codec import encode, stamp
from service.domain.commands import KvPut
from service.errors import StateUnreadable
from tests.support.state_node import open_machine

PAGE_BYTES = 4096


def filled(directory: Path) -> int:
    """Create and close a multipage state, and return its applied index."""
    directory.mkdir()
    machine = open_machine(directory)
    machine.apply(
        [
            (index, 1, stamp(encode(KvPut(b"key/%d" % index, b"v" * 300)), index))
            for index in range(1, 201)
        ]
    )
    assert machine.checkpoint() == 200
    machine.close()
    return 200


def looked_at(directory: Path, other: Path) -> None:
    """Open the state and install its Raft snapshot on another node."""
    machine = open_machine(directory)
    try:
        pieces: list[bytes] = []
        capture = machine.capture()
        try:
            capture.write(pieces.append)
        finally:
            capture.close()
    finally:
        machine.close()
    receiver = open_machine(other)
    try:
        rest = iter(pieces)
        receiver.restore(200, 1, lambda _length: next(rest, b""))
    finally:
        receiver.close()


@pytest.mark.gate
def test_damaged_page_is_reported_and_does_not_spread(tmp_path: Path) -> None:
    """Corruption must be detected on open, on read, or by the node that receives the snapshot."""
    filled(tmp_path / "live")
    sound = (tmp_path / "live" / "state-1.db").read_bytes()
    pages = len(sound) // PAGE_BYTES
    assert pages > 10
    (tmp_path / "other").mkdir()
    open_machine(tmp_path / "other").close()
    for page in range(pages):
        content = bytearray(sound)
        content[page * PAGE_BYTES : page * PAGE_BYTES + 64] = b"\xa5" * 64
        (tmp_path / "live" / "state-1.db").write_bytes(content)
        with pytest.raises(StateUnreadable):
            looked_at(tmp_path / "live", tmp_path / "other")
        untouched = open_machine(tmp_path / "other")
        assert untouched.applied() == (0, 0)
        untouched.close()
