"""Imports the SQLite driver, which brings its own, recent SQLite library.

``pysqlite3`` has no wheel for Linux on arm64, so ``sqlcipher3`` is installed there. It has the same
interface. It gets no encryption key, so it reads and writes ordinary SQLite files.
"""

from importlib.util import find_spec

if find_spec("sqlcipher3") and not find_spec("pysqlite3"):
    from sqlcipher3 import dbapi2
else:
    from pysqlite3 import dbapi2

__all__ = ["dbapi2"]
