"""The number of calls of Python functions that a plain put needs on its way through a node."""

import sys
from collections.abc import Callable
from contextlib import closing
from functools import cache
from pathlib import Path
from types import FrameType

import pytest

from raft import Entry, EntryKind
from service.agent.early_results import EarlyResults
from service.domain import codec, levels
from service.domain.commands import KvPut, Permitted, RaiseLevel
from service.domain.plain_puts import keys_of_puts
from service.features.state import REGISTRY
from service.ipc.shared_memory import LeasePage
from service.store.machine import KvMachine

PUTS = 50
CALLS_MAX = 38


def calls_of(work: Callable[[], object]) -> int:
    """Count the calls of Python functions within ``work``."""
    count = -1  # without the call of ``work`` itself

    def note(_frame: FrameType, event: str, _argument: object) -> None:
        nonlocal count
        count += event == "call"

    before = sys.getprofile()
    sys.setprofile(note)
    try:
        work()
    finally:
        sys.setprofile(before)
    return count


def test_plain_put_stays_within_its_budget_of_function_calls(tmp_path: Path) -> None:
    """A put is encoded, admitted, predicted, gathered and applied with no more calls than before.
    What a whole batch needs only once does not count.
    """
    with closing(KvMachine(tmp_path, REGISTRY)) as machine, closing(LeasePage()) as page:
        predict = EarlyResults(page, lambda: machine.acl_seen, lambda: machine.offset_seen)

        def write(count: int) -> None:
            first = machine.applied_index + 1
            entries = []
            for index in range(first, first + count):
                data = codec.encode(Permitted(0, KvPut(b"%d" % index, b"v")))
                entries.append(Entry(index, 1, EntryKind.COMMAND, codec.admit(data, 1)))
            assert None not in predict(entries)
            assert keys_of_puts([entry.data for entry in entries])
            machine.apply([(entry.index, 1, entry.data) for entry in entries])

        machine.apply([(1, 1, codec.stamp(codec.encode(RaiseLevel(levels.FEATURE_LEVEL)), 1))])
        predict([Entry(1, 1, EntryKind.COMMAND, codec.stamp(codec.encode(KvPut(b"k", b"")), 1))])
        write(PUTS)  # fills the caches of statements
        write(2 * PUTS)
        more = calls_of(lambda: write(2 * PUTS)) - calls_of(lambda: write(PUTS))
    assert round(more / PUTS) <= CALLS_MAX


def test_finding_the_feature_level_of_a_put_takes_one_function_call(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The class is inspected only once. After that, one call finds the level of a put."""
    monkeypatch.setitem(levels.FIELDS, "KvPut.flags", 3)
    monkeypatch.setattr(levels, "_rules", cache(levels._rules.__wrapped__))
    assert levels.needed(KvPut(b"k", b"v", flags=1)) == 3
    assert calls_of(lambda: levels.needed(KvPut(b"k", b"v"))) == 1
