"""A replicated counter on three nodes in one process. It needs no other packages. To start it, run
``python -m raft.examples.counter``.
"""

import asyncio

from raft.storage.machine import MemoryMachine
from raft.testing.local import LocalCluster


class Counter(MemoryMachine):
    """A state machine whose state is a sum. Each command contains a number, which the state machine
    adds to the sum. The result of the command is the new sum.
    """

    total = 0

    def execute(self, command: bytes) -> bytes:
        """Add the number in ``command``, and return the new sum."""
        self.total += int(command)
        return self.dump()

    def dump(self) -> bytes:
        """Return the sum as digits."""
        return b"%d" % self.total

    def load(self, state: bytes) -> None:
        """Replace the sum with the one in ``state``, a snapshot that :meth:`dump` has created."""
        self.total = int(state)


async def main() -> list[int]:
    """Start three nodes, and let them take turns in adding the numbers 1 to 10. Then read the sum
    on every node.
    """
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
