"""Performance regression tests that count SQLite steps and Python calls per key.

The workload uses two tokens, with full history and idempotency tables, and includes trimming.
Counts are deterministic but version-specific, so the comparison is skipped on other versions. After
an intentional change, run ``pytest -s`` to print new values for :data:`RECORDED`.
"""

import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from random import Random
from sqlite3 import Connection
from types import FrameType, SimpleNamespace
from typing import Any

import pytest

from raft import Entry, EntryKind
from service.agent.early_results import EarlyResults
from service.domain import codec
from service.domain.commands import Command, Idempotent, IfAclUnchanged, KvPut, Txn, TxnOperation
from service.domain.history import SetRetention, TrimHistory
from service.domain.origin import Origin
from service.domain.plain_puts import plain_put_keys
from service.features.history import retention
from service.ipc.shared_memory import SharedMemoryReader, SharedMemoryWriter
from service.store.dbapi import dbapi2
from service.store.disk import engine
from service.worker.response import EncodedResponse
from tests.support.api_worker import Worker
from tests.support.state_node import STAMP_MS, Node

pytestmark = pytest.mark.slow

RECORDED = {
    "put": {"steps": 675.47, "calls": 33.67},
    "idempotent put": {"steps": 806.80, "calls": 62.48},
    "transaction": {"steps": 438.82, "calls": 4.53},
    "uncached read": {"steps": 36.0, "calls": 54.0},
}
TOLERANCE = 1.03
RECORDED_WITH = {"steps": "SQLite 3.54.1", "calls": "cpython-311"}
RUNNING_WITH = {"steps": f"SQLite {dbapi2.sqlite_version}", "calls": sys.implementation.cache_tag}
LOCKED_DRIVER = "pysqlite3==0.6.2"

TOP = Path(__file__).parents[3]
KEYS = 4_096
BATCH_KEYS = 256
TRANSACTION_KEYS = 64
HISTORY_BYTES = 2 * 1024 * 1024
IDEMPOTENCY_BYTES = 256 * 1024


@contextmanager
def counting(counts: Counter[str], connections: Sequence[Connection]) -> Iterator[None]:
    """Count SQLite steps on the given connections, and calls to service functions."""
    steps = count()
    service = str(TOP / "service")

    def note(frame: FrameType, event: str, _argument: object) -> None:
        if event == "call" and frame.f_code.co_filename.startswith(service):
            counts["calls"] += 1

    for connection in connections:
        # This handler always returns 0 without creating a Python frame.
        connection.set_progress_handler(map((0).__mul__, steps).__next__, 1)
    before = sys.getprofile()
    sys.setprofile(note)
    try:
        yield
    finally:
        sys.setprofile(before)
        for connection in connections:
            connection.set_progress_handler(None, 0)
        counts["steps"] += next(steps)


def writes(kind: str) -> Iterator[Command]:
    """Yield the writes of two tokens, each with 200 keys."""
    rng = Random(1)
    for number in count():
        team = rng.choice("ab")
        keys = [f"bench/{team}{key}".encode() for key in rng.sample(range(200), keys_in(kind))]
        value = b"%0128d" % number
        origin = Origin(team * 36, address="127.0.0.1")
        if kind == "transaction":
            yield IfAclUnchanged(0, Txn([TxnOperation("set", key, value) for key in keys], origin))
        elif kind == "put":
            yield IfAclUnchanged(0, KvPut(keys[0], value, origin=origin))
        else:
            origin = Origin(team * 36, "", f"Raise the limit for {number}", "deploy", "127.0.0.1")
            put = KvPut(keys[0], value, origin=origin)
            limits = 10_000_000, IDEMPOTENCY_BYTES
            yield IfAclUnchanged(0, Idempotent(f"{number:036}", bytes(32), put, b"", None, *limits))


def keys_in(kind: str) -> int:
    """The number of keys in one write."""
    return TRANSACTION_KEYS if kind == "transaction" else 1


def cost_of_writes(kind: str, node: Node, page: SharedMemoryWriter) -> Counter[str]:
    """Measure encoding, validating, predicting, batching, applying, and trimming writes."""
    machine = node.machine
    stream = writes(kind)
    predict = EarlyResults(
        page, lambda: machine.acl_seen, lambda: machine.offset_seen, state=node.reader
    )

    def commit(commands: Sequence[Command], *, awaited: bool = False) -> bool:
        """Return whether a leader can batch these commands."""
        entries = [
            Entry(index, 1, EntryKind.COMMAND, codec.admit(codec.encode(command), STAMP_MS))
            for index, command in enumerate(commands, machine.applied_index + 1)
        ]
        is_predicted = None not in predict(entries)
        keys = plain_put_keys([entry.data for entry in entries])
        machine.apply([(entry.index, 1, entry.data) for entry in entries], awaited=awaited)
        return is_predicted and bool(keys)

    def write_and_trim() -> bool:
        for number in range(KEYS // BATCH_KEYS):
            batch = [next(stream) for _ in range(BATCH_KEYS // keys_in(kind))]
            # One node in three is the leader, which may need the results.
            assert commit(batch, awaited=number % 3 == 0) or kind == "transaction"
        was_full = retention.is_due(0, machine._connection)
        while retention.is_due(0, machine._connection):
            commit([TrimHistory(0)])
        return was_full

    commit([SetRetention(bytes_max=HISTORY_BYTES)])
    while not write_and_trim():
        pass
    counts: Counter[str] = Counter()
    with counting(counts, [machine._connection]):
        write_and_trim()
    return counts


def cost_of_reads(directory: Path, page: SharedMemoryWriter) -> Counter[str]:
    """Measure reads that miss the worker's cache."""
    connections = []
    open_reader = engine.open_reader

    def open_counted(path: Path, **options: bool) -> Connection:
        connections.append(open_reader(path, **options))
        return connections[-1]

    names = [b"bench/%d" % number for number in range(KEYS + 1)]
    first, *heads = [b"GET /v1/kv/%b HTTP/1.1\r\nHost: bench\r\n\r\n" % name for name in names]
    caller: Any = SimpleNamespace(since=0, client="127.0.0.1")
    counts: Counter[str] = Counter()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(engine, "open_reader", open_counted)
        with closing(Worker(directory)) as worker:
            fill = Txn([TxnOperation("set", name, bytes(128)) for name in names])
            worker.agent.apply(codec.stamp(codec.encode(fill), STAMP_MS))
            page.publish(2**62, 1)
            worker.client.lease = SharedMemoryReader(page.path)
            worker.fast.lookup_cached(first)
            worker.fast.handle_raw(first, caller)
            with counting(counts, connections):
                for head in heads:
                    assert isinstance(worker.fast.handle_raw(head, caller), EncodedResponse)
    return counts


@pytest.fixture(scope="module", params=RECORDED)
def cost(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> tuple[str, Counter[str]]:
    """Return a request type and its counts for :data:`KEYS` keys."""
    kind = request.param
    directory = tmp_path_factory.mktemp("cost")
    with closing(SharedMemoryWriter()) as page:
        if kind == "uncached read":
            return kind, cost_of_reads(directory, page)
        with closing(Node(directory)) as node:
            return kind, cost_of_writes(kind, node, page)


@pytest.mark.may_skip
@pytest.mark.parametrize("unit", RECORDED_WITH)
def test_a_key_needs_no_more_work_than_recorded(cost: tuple[str, Counter[str]], unit: str) -> None:
    """Counts may exceed the recorded values by at most 3%."""
    kind, counts = cost
    found = counts[unit] / KEYS
    print(f"{kind}: {found:.2f} {unit} with {RUNNING_WITH[unit]}")  # noqa: T201 - to record it
    if RUNNING_WITH[unit] != RECORDED_WITH[unit]:
        pytest.skip(f"the {unit} were recorded with {RECORDED_WITH[unit]}")
    assert 0 < found <= TOLERANCE * RECORDED[kind][unit]


def test_the_steps_were_recorded_with_the_locked_sqlite() -> None:
    """Otherwise, upgrading the driver would silently disable the comparison."""
    assert f"{LOCKED_DRIVER} " in (TOP / "requirements/dev.lock").read_text()
