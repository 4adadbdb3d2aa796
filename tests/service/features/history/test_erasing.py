"""Erasing purged values from other tables and from the database file."""

import asyncio
import base64
import io
import json
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raft.errors import NodeStopped
from service.agent.integrity.free_space import Usage, read_usage
from service.agent.machine import ObservedMachine
from service.domain import codec, results
from service.domain.commands import Command, KvDeleteTree, KvPut, RestoreBegin, RestorePart
from service.domain.entries import Row
from service.domain.history import Purge, SetRetention
from service.errors import StateFileCorrupt, StateUnreadable
from service.features.history import erasing, rows
from service.features.state import REGISTRY
from service.store.disk import files
from service.store.machine import KvMachine
from service.store.reader import Reader
from service.store.rewrite import Rewrite
from tests.support.api_worker import Worker
from tests.support.state_node import open_machine

SECRET = b"hunter2-"


def apply(machine: KvMachine, *commands: Command) -> bytes:
    """Apply one batch, and return the last result."""
    entries = [
        (index, 1, codec.stamp(codec.encode(command), 1))
        for index, command in enumerate(commands, machine.applied_index + 1)
    ]
    return machine.apply(entries)[-1]


def traces(directory: Path) -> list[Path]:
    """Return the files that contain the secret. This releases SQLite's locks on them."""
    return [path for path in directory.rglob("*") if path.is_file() and SECRET in path.read_bytes()]


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A data directory."""
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


@pytest.fixture
def machine(directory: Path) -> Iterator[KvMachine]:
    """A state machine whose file has remnants of overwritten values that aren't in the history."""
    with closing(open_machine(directory)) as made:
        apply(made, SetRetention(rules={b"": False}))
        keys = [b"app/%d" % number for number in range(300)]
        apply(made, *(KvPut(key, SECRET * (number * 7 + 1)) for number, key in enumerate(keys)))
        made.checkpoint()
        apply(made, *(KvPut(key, b"new") for key in keys))
        apply(made, Purge(b"app/", tree=True))
        yield made


@pytest.mark.gate
def test_file_rewrite_keeps_the_state_and_drops_erased_data(
    machine: KvMachine, directory: Path
) -> None:
    """Concurrent writes are preserved, readers switch files, and checksums stay valid."""
    assert traces(directory)
    with closing(Reader(directory)) as reader:
        reader.get(b"app/1")
        with closing(Rewrite(machine, directory)) as rewrite:
            rewrite.prepare()
            apply(machine, SetRetention(rules={b"": True}))
            apply(
                machine, *(KvPut(b"app/%d" % (number % 7), b"%d" % number) for number in range(600))
            )
            digest = machine.digest()
            rewrite.finish()
            machine.adopt()
        assert (machine.generation, machine.restores, machine.digest()) == (2, 0, digest)
        apply(machine, KvPut(b"app/1", b"later"))
        assert reader.get(b"app/1").row[1] == b"later"  # type: ignore[index]  # the key exists
    machine.checkpoint()
    machine.scrub_all()
    assert traces(directory) == []


@pytest.mark.gate
@pytest.mark.parametrize("steps", [1, 2, 3])
def test_node_starts_after_a_crash_at_any_rewrite_step(
    machine: KvMachine, directory: Path, steps: int
) -> None:
    """It also removes the temporary files."""
    digest = machine.digest()
    crashed = directory.with_name("crashed")
    with closing(Rewrite(machine, directory)) as rewrite:
        for step in (rewrite.prepare, rewrite.finish, machine.adopt)[:steps]:
            step()
        shutil.copytree(directory, crashed)
    with closing(KvMachine(crashed, REGISTRY)) as restarted:
        assert restarted.digest() == digest
        assert files.generations(crashed) == [2 if steps == 3 else 1]
        assert not files.rewrite_path(crashed).exists()


@pytest.mark.gate
def test_installed_snapshot_cancels_a_file_rewrite(machine: KvMachine, directory: Path) -> None:
    """A rewritten copy of the older state must not replace the snapshot."""
    with closing(Rewrite(machine, directory)) as rewrite:
        rewrite.prepare()
        pieces: list[bytes] = []
        with closing(machine.capture()) as capture:
            capture.write(pieces.append)
        machine.restore(*machine.applied(), lambda _: pieces.pop(0) if pieces else b"")
        with pytest.raises(StateUnreadable, match="a Raft snapshot replaced"):
            rewrite.finish()
    assert (machine.rewrite_queue, files.generations(directory)) == (None, [2])


def test_damaged_file_is_not_rewritten(machine: KvMachine, directory: Path) -> None:
    machine.checkpoint()
    path = files.state_path(directory, 1)
    path.write_bytes(path.read_bytes().replace(b"new", b"now"))
    with closing(Rewrite(machine, directory)) as rewrite, pytest.raises(StateFileCorrupt):
        rewrite.prepare()


def test_erasing_purged_data_from_disk_restarts_after_a_new_purge_or_snapshot(
    directory: Path,
) -> None:
    store = SimpleNamespace(generation=2)
    state = {rows.read_last_purge: 0}
    context: Any = SimpleNamespace(
        settings=SimpleNamespace(data_dir=directory),
        node=SimpleNamespace(machine=SimpleNamespace(store=store)),
        read=state.get,
    )
    assert erasing._pending_purge(context) == 0
    state[rows.read_last_purge] = 7
    assert erasing._pending_purge(context) == 7
    for purge, generation, expected in ((6, 2, 7), (7, 1, 7), (7, 2, 0)):
        (directory / erasing.MARKER_FILE).write_bytes(erasing._marker_content(purge, generation))
        assert erasing._pending_purge(context) == expected
    files.received_path(directory).touch()
    assert erasing._pending_purge(context) == 7


def test_erasing_is_postponed_while_the_disk_is_too_full(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node warns once and retries later."""
    attempts: list[int] = []
    warnings: list[object] = []

    def free_bytes() -> int:
        attempts.append(1)
        if len(attempts) == 3:
            raise NodeStopped("the test is over")
        return 2**30

    context: Any = SimpleNamespace(
        settings=SimpleNamespace(data_dir=directory),
        node=SimpleNamespace(
            machine=SimpleNamespace(free_bytes=free_bytes, store=SimpleNamespace(generation=1))
        ),
        read={rows.read_last_purge: 7, read_usage: Usage(2**30, 0)}.get,
    )
    monkeypatch.setattr(erasing, "POLL_SECONDS", 0)
    monkeypatch.setattr(erasing, "COOLDOWN_SECONDS", 0)
    monkeypatch.setattr(erasing.log, "warning", lambda _, error: warnings.append(error))
    asyncio.run(erasing.run(context))
    assert (len(attempts), len(warnings)) == (3, 1)
    assert "not enough disk space" in str(warnings[0])


def test_a_purge_ends_an_unfinished_restore(machine: KvMachine, directory: Path) -> None:
    """The stored parts are removed, and the restore can't continue without them."""
    part = RestorePart("r", 0, [Row(b"app/1", SECRET, 0, 0, None, 1, 1)])
    assert results.decode(apply(machine, RestoreBegin("r"), part)).ok
    apply(machine, Purge(b"app/1"))
    error = results.decode(apply(machine, RestorePart("r", 1))).error
    assert error.code is results.FailureCode.RESTORE_SUPERSEDED
    with closing(Rewrite(machine, directory)) as rewrite:
        rewrite.prepare()
        assert traces(files.rewrite_path(directory)) == []


def test_write_retried_after_a_history_purge_is_not_applied_again(worker: Worker) -> None:
    """Only stored results that contain a purged value are dropped."""

    def send(key: str) -> Any:
        operations = [
            {"KV": {"Verb": "get", "Key": key}},
            {
                "KV": {
                    "Verb": "set",
                    "Key": "count",
                    "Value": base64.b64encode(key.encode()).decode(),
                }
            },
        ]
        return worker.call("PUT", "/v1/txn", json.dumps(operations).encode(), Idempotency_Key=key)

    first = {}
    for key in ("app/old", "app/current", "other/app/"):
        worker.put(key, SECRET)
        first[key] = send(key).body
    worker.call("PUT", "/v1/kv/app/old", b"new", Idempotency_Key="put")
    worker.put("other/app/", b"new")
    worker.put("count", b"last")
    assert worker.call("DELETE", "/v1/history/app/?recurse").status == 200
    gone = send("app/old")
    assert (gone.status, gone.headers["X-Kvorum-Outcome"]) == (410, "unknown")
    assert b"was already applied" in gone.body
    for key in ("app/current", "other/app/"):
        assert send(key).body == first[key]
    again = worker.call("PUT", "/v1/kv/app/old", b"new", Idempotency_Key="put")
    assert again.headers["Idempotency-Replayed"] == "true"
    assert worker.call("GET", "/v1/kv/count?raw").body == b"last"


@pytest.mark.gate
@pytest.mark.parametrize("purge_finished", [True, False])
def test_reclaiming_shrinks_the_file_without_repeating_or_skipping_a_purge(
    machine: KvMachine, directory: Path, *, purge_finished: bool
) -> None:
    """The replicated state stays the same, so each node can reclaim space on its own."""
    apply(machine, *(KvPut(b"large/%d" % number, bytes(200_000)) for number in range(20)))
    apply(machine, KvDeleteTree(b"large/"))
    apply(machine, *(Purge(b"large/%d" % number) for number in range(20)))
    machine.checkpoint()
    digest, size = machine.digest(), files.state_path(directory, 1).stat().st_size
    applier = SimpleNamespace(call=lambda work, done: done(work()))
    context: Any = SimpleNamespace(
        settings=SimpleNamespace(data_dir=directory),
        node=SimpleNamespace(machine=ObservedMachine(machine, directory), publish_changes=list),
        server=SimpleNamespace(driver=SimpleNamespace(applier=applier)),
        read=lambda query: query(machine._connection),
    )
    purge = erasing._pending_purge(context)
    if purge_finished:
        (directory / erasing.MARKER_FILE).write_bytes(erasing._marker_content(purge, 1))
    assert context.read(read_usage).free_bytes > size / 2
    asyncio.run(erasing._reclaim(context))
    assert files.state_path(directory, 2).stat().st_size < size / 2
    assert machine.digest() == digest
    assert erasing._pending_purge(context) == (0 if purge_finished else purge)


@pytest.mark.gate
def test_snapshot_installed_while_copying_cancels_a_file_rewrite(
    machine: KvMachine, directory: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The entries after the snapshot don't continue the copy, which must be a retryable error."""
    copy_rows = Rewrite._copy_rows

    def copy_and_install(rewrite: Rewrite) -> None:
        copy_rows(rewrite)
        snapshot = io.BytesIO()
        with closing(open_machine(tmp_path)) as leader:
            apply(leader, *[KvPut(b"key", b"missed")] * (machine.applied_index + 5))
            with closing(leader.capture()) as capture:
                capture.write(snapshot.write)
            snapshot.seek(0)
            machine.restore(*leader.applied(), snapshot.read)
        apply(machine, KvPut(b"key", b"later"))

    monkeypatch.setattr(Rewrite, "_copy_rows", copy_and_install)
    with (
        closing(Rewrite(machine, directory)) as rewrite,
        pytest.raises(StateUnreadable, match="a Raft snapshot replaced"),
    ):
        rewrite.prepare()
