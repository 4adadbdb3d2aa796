"""Minimizes a failing batch by bisecting it against fresh clusters."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from typing import Self

from tests.tools.fuzz.checker import InvariantViolation
from tests.tools.fuzz.cluster import FuzzCluster
from tests.tools.fuzz.inputs import Input

PARTS_MAX = 8


def smallest(
    latest: Sequence[Input], inputs: Sequence[Input], trials: "Reproducer"
) -> Sequence[Input]:
    """Return a minimal failing subset, or all inputs if the failure depends on earlier batches.

    :param latest: the most recently sent inputs, which are tried first.
    """
    with trials:
        if trials.breaks(latest):
            inputs = latest
        parts = 2
        while len(inputs) > 1:
            smaller = next((part for part in _parts(inputs, parts) if trials.breaks(part)), None)
            if smaller is not None:
                inputs = smaller
                parts = 2
                print(f"{len(inputs)} inputs still do it", flush=True)
            elif parts < min(PARTS_MAX, len(inputs)):
                parts *= 2
            else:
                break
    return inputs


def _parts(inputs: Sequence[Input], parts: int) -> Iterator[Sequence[Input]]:
    """Split the inputs into chunks, and produce each chunk and then each complement."""
    size = -(-len(inputs) // parts)
    starts = range(0, len(inputs), size)
    yield from (inputs[start : start + size] for start in starts)
    if parts > 2:
        yield from ([*inputs[:start], *inputs[start + size :]] for start in starts)


class Reproducer:
    """Tests inputs against a cluster, reusing it until it breaks.

    :param acl: whether to enable ACLs.
    :param restarts: whether to restart the cluster after sending the inputs.
    """

    def __init__(self, *, acl: bool, restarts: bool) -> None:
        self._acl = acl
        self._restarts = restarts
        self._field: FuzzCluster | None = None
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def breaks(self, inputs: Sequence[Input]) -> bool:
        """Return whether the inputs cause an invariant violation."""
        if self._field is None:
            self._field = self._stack.enter_context(FuzzCluster(acl=self._acl))
        try:
            self._field.take(inputs)
            if self._restarts:
                self._field.restart(kill=False)
        except InvariantViolation:
            self._stack.close()
            self._field = None
            return True
        return False
