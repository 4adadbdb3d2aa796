"""The latch of a blocking query ends exactly one wait."""

import gevent
import pytest

from service.api.reads.latch import Latch

LONG = 600.0


def test_a_value_may_arrive_before_or_during_the_wait() -> None:
    """Both end the wait."""
    early, late = Latch[int](), Latch[int]()
    early.set(1)
    gevent.spawn(late.set, 2)
    early.wait(LONG)
    late.wait(LONG)
    assert (early.value, late.value) == (1, 2)


def test_an_error_overrides_all_values() -> None:
    """A refused request gets no data, even if its client disconnects in the same moment."""
    latch = Latch[int]()
    gevent.spawn(lambda: (latch.set(1), latch.fail(PermissionError()), latch.set(None)))
    with pytest.raises(PermissionError):
        latch.wait(LONG)


def test_a_late_value_does_not_end_the_next_wait() -> None:
    """After its time is up, the greenlet waits for something else."""
    first, second = Latch[int](), Latch[int]()
    first.wait(0.001)
    assert not first.ready
    first.set(1)
    gevent.spawn(second.set, 2)
    second.wait(LONG)
    assert second.value == 2
