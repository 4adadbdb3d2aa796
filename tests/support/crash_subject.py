"""Adapts the KV state machine for crash testing, and defines bugs that those tests must catch.

See :class:`tests.tools.crashes.script.Subject` for the interface.
"""

from __future__ import annotations

import random
from contextlib import contextmanager
from typing import TYPE_CHECKING
from unittest.mock import patch

from service.domain.codec import encode, stamp
from service.domain.commands import KvDelete, KvDeleteTree, KvPut, ReapTombstones
from service.domain.history import SetRetention
from service.features.state import REGISTRY
from service.store import statements
from service.store.disk import wal
from service.store.machine import KvMachine
from service.store.transaction import Transaction

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


class KvSubject:
    """A workload of puts, check-and-set writes, deletes, and prefix deletes on a few keys."""

    def open(self, directory: Path) -> KvMachine:
        """Open or create the state machine, with a tiny WAL limit to force frequent WAL resets."""
        wal.FRAMES_MAX = 10
        return KvMachine(directory, REGISTRY)

    def command(self, index: int, term: int) -> bytes:
        """Generate a command deterministically from an index and term."""
        if index == 1:  # old values would make each fingerprint slower than the last
            return stamp(encode(SetRetention(rules={b"key/": False})), index)
        rng = random.Random(f"{index}/{term}")
        key = b"key/%d/%d" % (rng.randrange(3), rng.randrange(10))
        rare = (
            KvDelete(key),
            KvDeleteTree(b"key/1/"),
            ReapTombstones(index - 20),
            KvPut(key, b"cas", cas=index - 1),
        )
        if rng.random() < 0.2:
            return stamp(encode(rng.choice(rare)), index)
        return stamp(encode(KvPut(key, b"%d/%d" % (index, term) * rng.choice([1, 30, 400]))), index)

    def fingerprint(self, machine: KvMachine) -> str:
        """Return the applied position and a digest of all replicated state."""
        return repr((machine.applied(), machine.digest()))

    @contextmanager
    def planted(self, mutant: str) -> Iterator[None]:
        """Inject a bug during the block.

        * ``M25`` commits the data and the applied index in separate transactions.
        * ``partial-checkpoint`` assumes that every checkpoint completed.
        * ``unsynced`` skips fsync, so new files and ``CURRENT`` are renamed before they're durable.

        :raises KeyError: for any other name.
        """
        faults = {
            "M25": patch.object(Transaction, "commit", _commit_in_two),
            "partial-checkpoint": patch.object(KvMachine, "checkpoint", _ignore_checkpoint_result),
            "unsynced": patch("os.fsync", lambda _descriptor: None),
        }
        with faults[mutant]:
            yield


def _commit_in_two(transaction: Transaction, index: int, term: int) -> None:
    """Commit the data, then update the applied index in a second transaction."""
    connection = transaction.open()
    connection.execute("COMMIT")
    connection.execute(statements.SET_META, (index, term, transaction._kv_index))


_checkpoint = KvMachine.checkpoint


def _ignore_checkpoint_result(machine: KvMachine) -> int:
    """Report all applied entries as durable, even if a reader blocked the checkpoint."""
    _checkpoint(machine)
    return machine.applied()[0]
