"""A page of a diff or a past listing costs the same however many keys come after it."""

import json
from typing import Any

import pytest

from service.domain import codec
from service.domain.commands import Txn, TxnOperation
from service.features.history import past
from service.store.disk import engine
from tests.support.api_worker import Worker


def fill(worker: Worker, prefix: str, count: int, value: bytes) -> int:
    """Set keys in one transaction, and return its index."""
    operations = [TxnOperation("set", f"{prefix}{n:04}".encode(), value) for n in range(count)]
    worker.agent.apply(codec.stamp(codec.encode(Txn(operations)), 1))
    return worker.agent.machine.applied_index


@pytest.fixture(autouse=True)
def _small_windows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(past, "WINDOW_KEYS", 7)


@pytest.mark.parametrize(
    "uri",
    [
        "/v1/diff?prefix={prefix}&from={empty}",
        "/v1/diff?prefix={prefix}&from={old}&to={empty}",
        "/v1/diff?prefix={prefix}&from={old}",
        "/v1/diff?prefix={prefix}&other=elsewhere/",
    ],
)
def test_first_page_does_not_scan_the_remaining_keys(
    worker: Worker, monkeypatch: pytest.MonkeyPatch, uri: str
) -> None:
    """Work is counted in SQLite instructions, which don't depend on the machine's load."""
    steps: list[None] = []
    open_reader = engine.open_reader

    def counting(path: Any, **options: Any) -> Any:
        connection = open_reader(path, **options)
        connection.set_progress_handler(lambda: steps.append(None), 1)
        return connection

    def work(count: int) -> int:
        prefix = f"{count}/"
        empty = fill(worker, "unrelated/", 1, prefix.encode())
        old = fill(worker, prefix, count, b"old")
        fill(worker, prefix, count, b"new")
        steps.clear()
        reply = worker.call("GET", uri.format(prefix=prefix, empty=empty, old=old) + "&limit=10")
        assert len(json.loads(reply.body)["Keys"]) == 10
        return len(steps)

    monkeypatch.setattr(engine, "open_reader", counting)
    worker.reader.close()
    small = work(50)
    assert work(500) < 1.2 * small


@pytest.mark.parametrize("limit", [1, 7, 100])
def test_pages_list_every_difference_once_across_windows(worker: Worker, limit: int) -> None:
    fill(worker, "a/kept/", 20, b"old")
    fill(worker, "a/deleted/", 15, b"old")
    start = fill(worker, "a/changed/", 21, b"old")
    worker.call("DELETE", "/v1/kv/a/deleted/?recurse")
    fill(worker, "a/changed/", 21, b"new")
    fill(worker, "a/new/", 8, b"new")
    keys, cursor = [], ""
    while cursor is not None:
        uri = f"/v1/diff?prefix=a/&from={start}&limit={limit}&start={cursor}"
        page = json.loads(worker.call("GET", uri).body)
        keys += [difference["Key"] for difference in page["Keys"]]
        cursor = page["next"]
    folders = {"changed": 21, "deleted": 15, "new": 8}
    assert keys == [f"a/{name}/{n:04}" for name, count in folders.items() for n in range(count)]
    assert len(json.loads(worker.call("GET", f"/v1/kv/a/?keys&at={start}").body)) == 56
