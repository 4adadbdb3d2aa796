"""A replicated counter on three in-process nodes, using only the standard library.

Run it with ``python -m raft.examples.counter``.
"""

import asyncio

from raft.storage.machine import MemoryMachine
from raft.testing.local import LocalCluster


class Counter(MemoryMachine):
    """A state machine that keeps a running total."""

    def __init__(self) -> None:
        self.total = 0

    def execute(self, command: bytes) -> bytes:
        """Add the number in ``command``, and return the new sum."""
        self.total += int(command)
        return self.dump()

    def dump(self) -> bytes:
        """Serialize the total as ASCII digits."""
        return b"%d" % self.total

    def load(self, state: bytes) -> None:
        """Restore the total from a snapshot created by :meth:`dump`."""
        self.total = int(state)


async def main() -> list[int]:
    """Add the numbers 1 through 10 via alternating nodes, and return each node's total."""
    names = ("one", "two", "three")
    async with LocalCluster(names, Counter) as cluster:
        for number in range(1, 11):
            await cluster[names[number % 3]].propose([b"%d" % number])
        for name in names:
            # After the barrier, the local sum includes all numbers that were added on any node.
            await cluster[name].barrier()
        return [cluster.machines[name].total for name in names]


if __name__ == "__main__":
    print(asyncio.run(main()))  # noqa: T201  # an example shows its result
