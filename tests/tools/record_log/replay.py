"""Applies a log in a process of its own, whose Python and environment a test has chosen.

It reads a :class:`Job` from standard input, and writes a :class:`Report`, both in MessagePack.
"""

# ruff: noqa: PLC0415 - the job must choose the driver before kvorum is imported

import locale
import sys
import unicodedata
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec


class Job(msgspec.Struct):
    """A log, and how to apply it.

    :param batches: lists of (index, term, data).
    :param digests_at: the indexes after which to compute a digest. Each must end a batch.
    :param driver: ``sqlcipher3`` to prefer this driver.
    :param reverses_rows: whether SQLite reverses the rows of each query that names no order.
    :param is_follower: whether to request no results, and to reopen the state after each digest.
    """

    batches: list[list[tuple[int, int, bytes | None]]]
    digests_at: set[int]
    driver: str
    reverses_rows: bool
    is_follower: bool


class Report(msgspec.Struct):
    """The driver and the version of Unicode in use, and the results and digests by index."""

    driver: str
    unicode: str
    results: dict[int, bytes] = {}
    digests: dict[int, str] = {}


def replay(job: Job, folder: Path) -> Report:
    """Apply a log to a new state in ``folder``."""
    if job.driver == "sqlcipher3":
        sys.modules["pysqlite3"] = None  # type: ignore[assignment]  # hides the package
    from service.features.state import REGISTRY
    from service.store.dbapi import dbapi2
    from service.store.disk import engine
    from service.store.machine import KvMachine

    for pragmas in (engine._WRITER, engine._READER):
        pragmas["reverse_unordered_selects"] = int(job.reverses_rows)
    report = Report(dbapi2.__package__, unicodedata.unidata_version)
    machine = KvMachine(folder, REGISTRY, initial_level=None)
    for batch in job.batches:
        results = machine.apply(batch, awaited=not job.is_follower)
        report.results.update(enumerate(results, batch[0][0]))
        if machine.applied_index in job.digests_at:
            report.digests[machine.applied_index] = machine.digest().sha256
            if job.is_follower:
                machine.close()
                machine = KvMachine(folder, REGISTRY, initial_level=None)
    machine.close()
    return report


if __name__ == "__main__":
    locale.setlocale(locale.LC_ALL, "")  # fails if the locale is missing
    received = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=Job)
    with TemporaryDirectory() as directory:
        sys.stdout.buffer.write(msgspec.msgpack.encode(replay(received, Path(directory))))
