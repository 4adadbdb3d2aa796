"""The five ports of a node: the interfaces through which the library uses the disk, the network and
the application's state.

Each port is a :class:`typing.Protocol`. The docstrings of its methods define the order of calls,
the threads that may make these calls, and what must be durable. For each port, the library has an
adapter that works in memory. :mod:`raft.testing.contracts.storage` has a test suite for each port,
which every adapter must pass.
"""

from raft.ports.machine import Capture, StateMachine
from raft.ports.storage import (
    LoadedLog,
    LogStore,
    SnapshotSink,
    SnapshotSource,
    SnapshotStore,
    StableStore,
    WriteBatch,
)
from raft.ports.transport import Transport, TransportHandler

__all__ = [
    "Capture",
    "LoadedLog",
    "LogStore",
    "SnapshotSink",
    "SnapshotSource",
    "SnapshotStore",
    "StableStore",
    "StateMachine",
    "Transport",
    "TransportHandler",
    "WriteBatch",
]
