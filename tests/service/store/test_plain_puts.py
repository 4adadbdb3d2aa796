"""The shortcut for batches of plain puts leads to the same state as the general rules."""

from contextlib import closing
from pathlib import Path

import pytest

from service.domain.codec import encode, stamp
from service.domain.commands import Command, KvDelete, KvPut, Permitted
from service.features.state import REGISTRY
from service.store.machine import KvMachine


@pytest.mark.parametrize(
    "middle",
    [
        KvPut(b"a", b"1"),
        KvPut(b"a", b"2", flags=2**64 - 1),
        KvPut(b"a", b"2", cas=0),
        Permitted(0, KvPut(b"a", b"2")),
        Permitted(7, KvPut(b"a", b"2")),
        Permitted(0, KvDelete(b"a")),
    ],
)
def test_the_shortcut_changes_nothing(tmp_path: Path, middle: Command) -> None:
    """Only a node on which no caller waits takes the shortcut, so a difference would split them."""
    batch = [KvPut(b"a", b"1"), middle, Permitted(0, KvPut(b"b", b"3"))]
    entries = [(index, 1, stamp(encode(one), 5)) for index, one in enumerate(batch, 1)]
    found = []
    for awaited in (True, False):
        (directory := tmp_path / str(awaited)).mkdir()
        with closing(KvMachine(directory, REGISTRY)) as machine:
            machine.apply(entries, awaited=awaited)
            found.append((machine.digest(), machine.take_changes(), machine.acl_seen))
    assert found[0] == found[1]
