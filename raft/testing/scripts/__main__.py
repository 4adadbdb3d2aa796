"""The entry point of ``python -m raft.testing.scripts``, which runs scripted Raft scenarios."""

import sys

from raft.testing.scripts.runner import main

if __name__ == "__main__":
    sys.exit(main())
