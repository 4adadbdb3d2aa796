"""The SQLite driver: ``pysqlite3``, or ``sqlcipher3`` on arm64 (docs/design/dependencies.md).

This duplicates :mod:`raft.storage.dbapi` because web workers don't import the Raft library.
"""

from importlib.util import find_spec

if find_spec("sqlcipher3") and not find_spec("pysqlite3"):
    from sqlcipher3 import dbapi2
else:
    from pysqlite3 import dbapi2

__all__ = ["dbapi2"]
