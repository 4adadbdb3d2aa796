"""The entry point of ``python -m raft.testing.sim``, which runs the simulator."""

import sys

from raft.testing.sim.runner import main

if __name__ == "__main__":
    sys.exit(main())
