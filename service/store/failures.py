"""Classification of apply errors as deterministic or local to one node.

An error that depends only on the command and the state occurs on every node, so each can roll back
the command and continue. Other errors, such as a full disk, corruption, lack of memory, or a locked
database, affect one node. Skipping the command would make that node diverge, so it stops or repairs
its state instead. See docs/design/raft.md.
"""

import msgspec

from service.errors import CommandInvalid
from service.store.dbapi import dbapi2

DETERMINISTIC_ERRORS: tuple[type[Exception], ...] = (
    CommandInvalid,
    dbapi2.IntegrityError,  # a row violates a constraint: unique, not null, a type
    msgspec.MsgspecError,
    ArithmeticError,
    AttributeError,
    LookupError,
    TypeError,
    ValueError,
)
"""Errors that a command's arguments can cause.

``MemoryError``, ``RecursionError``, and other SQLite errors depend on the machine. Invalid UTF-8 in
a column is also a ``ValueError``, but :func:`service.store.disk.engine.is_corruption` catches it
first. A corrupt record can cause the others, so we verify the state before accepting them.
"""

HINT = "each node has logged the cause"
"""The reason given for a failed command. Exception messages vary between Python versions."""
