"""``python -m raft.testing.sim``."""

import sys

from raft.testing.sim.runner import main

if __name__ == "__main__":
    sys.exit(main())
