"""``python -m raft.testing.scripts``."""

import sys

from raft.testing.scripts.runner import main

if __name__ == "__main__":
    sys.exit(main())
