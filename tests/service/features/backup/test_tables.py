"""Snapshots in kvorum's format, and how restoring either format affects the history."""

import io
import json
import time
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime
from random import Random
from typing import Any

import msgspec
import pytest

from kvorum.snapshots import state_bin
from kvorum.snapshots.container import KVORUM_VERSION, Reader, Writer
from kvorum.snapshots.errors import SnapshotInvalid
from kvorum.snapshots.msgpack import Unpacker
from kvorum.snapshots.state_bin import TableChunk
from service.domain import codec, commands
from service.domain.entries import Row, Session
from service.domain.history import Purge, Revert, SetRetention, TrimHistory
from service.domain.levels import BASELINE, FEATURE_LEVEL
from service.domain.rollouts import RolloutPolicy, SetProtection
from service.features.backup import consul_records, restore, table_rows, table_validation
from service.features.history import restoring, rows
from service.features.state import REGISTRY
from service.store.disk import engine, files

KVORUM = "/v1/snapshot?format=kvorum"
CONSUL = "/v1/snapshot"
FOREIGN = "11111111-aaaa-4aaa-8aaa-111111111111"
Tables = dict[str, list[dict[str, Any]]]


class Cluster:
    """A web worker at the latest feature level, with its log."""

    def __init__(self, worker: Any) -> None:
        self.worker = worker
        self.call = worker.call
        self.machine = worker.agent.machine
        self.log: list[Any] = []
        self.failed: list[Any] = []
        apply = self.machine.apply

        def logged(entries: Any) -> Any:
            self.log += entries
            return apply(entries)

        self.machine.apply = logged
        self.machine.on_failed = self.failed.append

    def apply(self, command: Any, stamp_ms: int = 0) -> int:
        """Apply a command, and return its data index."""
        stamp_ms = stamp_ms or time.time_ns() // 1_000_000
        self.worker.agent.apply(codec.stamp(codec.encode(command), stamp_ms))
        return int(self.machine.data_index)

    def put(self, key: str, value: str) -> int:
        """Write a key, and return the index."""
        return self.apply(commands.KvPut(key.encode(), value.encode()))

    def lock_elsewhere(self, key: str, value: str) -> None:
        """Lock a key with a session that a restore will invalidate, deleting the key."""
        session = Session(FOREIGN, "", "elsewhere", 0, "delete", "", 0, None, None, 0, 0)
        self.apply(commands.SessionCreate(session))
        self.call("PUT", f"/v1/kv/{key}?acquire={FOREIGN}", value.encode())

    def save(self, uri: str = KVORUM) -> bytes:
        """Save a snapshot."""
        reply = self.call("GET", uri)
        assert reply.status == 200
        return bytes(reply.body)

    def restore(self, archive: bytes, uri: str = CONSUL) -> int:
        """Restore a snapshot, check the history, and return the restore's index."""
        assert self.call("PUT", uri, archive)[::2] == (200, b"")
        self.check()
        return int(self.machine.data_index)

    def check(self) -> None:
        """Check the table invariants, including those that snapshot validation enforces."""
        assert not self.failed
        restore.rehearse(io.BytesIO(self.save()).read)
        assert self.sql(
            f"SELECT bytes - (SELECT total({rows.REVISION_BYTES}) FROM revisions)"  # no user input
            f" - (SELECT total({rows.CHANGE_BYTES}) FROM changes),"
            " max(swept, aged) <= (SELECT coalesce(max(id), 0) FROM revisions) FROM history"
        ) == [(0, 1)]

    def sql(self, query: str) -> list[Any]:
        """Run an SQL query against the state."""
        path = files.state_path(self.worker.settings.data_dir, self.machine.generation)
        with closing(engine.open_reader(path)) as connection:
            return connection.execute(query).fetchall()

    def at(self, key: str, moment: object) -> bytes | int:
        """Return a key's past value, or the HTTP error status."""
        reply = self.call("GET", f"/v1/kv/{key}?raw&at={moment}")
        return reply.body if reply.status == 200 else reply.status  # type: ignore[no-any-return]  # the worker has no type

    def changes(self) -> dict[int, dict[str, tuple[Any, Any]]]:
        """Return the old and new values of every key in each change."""
        found = json.loads(self.call("GET", "/v1/changes?limit=1000").body)["changes"]
        return {
            change["Index"]: {
                key["Key"]: (_text(key, "Old"), _text(key, "New")) for key in change["Keys"]
            }
            for change in found
        }

    def post(self, uri: str, **body: object) -> int:
        """Return the status of a request."""
        return int(self.call("POST", uri, json.dumps(body).encode()).status)


def _text(key: dict[str, Any], name: str) -> str | None:
    if name not in key:
        return "purged"
    return key[name] and msgspec.convert(key[name], bytes).decode()


@pytest.fixture
def cluster(make_worker: Callable[..., Any]) -> Cluster:
    """A cluster with a history."""
    return Cluster(make_worker())


@pytest.fixture
def saved_level() -> int:
    """The feature level of the cluster that saves the backups."""
    return FEATURE_LEVEL


@pytest.fixture
def other(make_worker: Callable[..., Any], saved_level: int) -> Cluster:
    """A second cluster, whose backups the first one restores."""
    return Cluster(make_worker(initial_level=saved_level))


def test_backup_covers_every_table_registered_as_archived() -> None:
    """A table declared outside a ``rows.py`` could otherwise be left out of snapshots."""
    found = {table.name for table in table_validation.at_level(FEATURE_LEVEL)}
    assert found == {
        table.name for table in REGISTRY.tables if table.backup and not table.removed_in
    }
    assert {"deadlines", state_bin.HISTORY} <= found


@pytest.mark.slow
def test_backup_with_values_larger_than_a_log_entry_can_be_restored(worker: Any) -> None:
    """Neither the current value nor the old one fits into a log entry."""
    cluster = Cluster(worker)
    limit = worker.settings.raft_proposal_bytes_max
    old, new = (bytes(range(256)) * (size // 256) for size in (9 << 20, 2 * limit))
    for key, value in ((b"a", b""), (b"k", old), (b"k", new), (b"z", b"")):
        cluster.apply(commands.KvPut(key, value))
    cluster.log.clear()
    cluster.restore(cluster.save())
    assert max(len(data) for _, _, data in cluster.log) <= limit
    query = "SELECT old, value FROM revisions JOIN kv USING (key) WHERE number = 2"
    assert cluster.sql(query) == [(old, new)]


def test_only_kvorums_format_includes_feature_tables(worker: Any) -> None:

    def saved(uri: str) -> tuple[int, bool]:
        archive = worker.call("GET", uri).body
        return Reader(io.BytesIO(archive).read).read_all(lambda _: None).version, bool(
            unpacked(archive)[1]
        )

    assert saved(KVORUM) == (KVORUM_VERSION, True)
    assert saved(CONSUL) == saved(CONSUL + "?format=consul") == (1, False)
    for method in ("GET", "PUT"):
        reply = worker.call(method, CONSUL + "?format=zip")
        assert reply[::2] == (400, b"format is 'zip'; allowed: kvorum, consul")


@pytest.mark.gate
def test_restore_replaces_the_history(cluster: Cluster) -> None:
    """Purged values, rules, and limits come back. Reads at the replaced history's indexes fail."""
    first, second = cluster.put("a", "1"), cluster.put("a", "2")
    saved_at = cluster.apply(SetRetention(days=7, rules={b"secret/": False}))
    before = cluster.changes()
    archive = cluster.save()
    lost = cluster.put("a", "3")
    cluster.apply(Purge(b"a"))
    cluster.apply(SetRetention(days=1, rules={b"secret/": None}))
    restored = cluster.restore(archive)
    assert cluster.changes() == before | {restored: {}}
    assert cluster.sql("SELECT days, prefix FROM history, value_rules") == [(7, b"secret/")]
    moments = (first - 1, first, second, saved_at, lost, restored - 1, restored)
    assert [cluster.at("a", moment) for moment in moments] == [
        404,
        b"1",
        b"2",
        b"2",
        410,
        410,
        b"2",
    ]
    since = [cluster.call("GET", f"/v1/changes?since={moment}").status for moment in moments]
    assert since == [410] * 6 + [200]
    assert cluster.call("GET", f"/v1/watch?since={saved_at}").status == 410
    diffs = (cluster.call("GET", f"/v1/diff?from={first}&to={index}") for index in (lost, restored))
    assert [reply.status for reply in diffs] == [410, 200]
    assert cluster.post("/v1/revert", Index=lost) == 410
    assert cluster.post("/v1/rollback", Key="a", To=lost, Force=True) == 410
    assert cluster.post("/v1/rollback", Key="a", To=first, Seen=lost) == 409
    assert cluster.post("/v1/rollback", Key="a", To=first, Seen=restored) == 200
    assert cluster.post("/v1/revert", Index=first, Force=True) == 200
    cluster.restore(cluster.save())
    assert [cluster.at("a", index) for index in (first, lost, restored)] == [b"1", 410, b"2"]


def test_restore_sends_each_large_value_in_a_separate_log_entry(cluster: Cluster) -> None:
    """Adding other rows could make the command too large for a log entry."""
    for size in (100_000, 500_000, 1):
        cluster.put("a", "x" * size)
    cluster.restore(cluster.save())
    assert max(len(entry) for _, _, entry in cluster.log) < 501_000


def test_history_read_for_a_time_between_backup_and_restore_gets_410(cluster: Cluster) -> None:
    """The snapshot doesn't reflect the keys at that time."""
    cluster.apply(commands.KvPut(b"a", b"1"), 1_000)
    cluster.restore(repacked(cluster.save(), lambda _: None, saved_ms=5_000))
    times = (datetime.fromtimestamp(seconds, UTC) for seconds in (1, 5, 6, time.time() + 60))
    assert [cluster.at("a", f"{moment:%FT%TZ}") for moment in times] == [b"1", b"1", 410, b"1"]


@pytest.mark.gate
def test_tables_are_restored_into_a_fresh_cluster(cluster: Cluster, other: Cluster) -> None:
    """Indexes jump ahead, TTLs work, and keys deleted with their sessions remain in the history."""
    indexes = [cluster.put("a", str(number)) for number in range(20)]
    for key, stamp_ms in ((b"due", 1_000), (b"later", 0), (b"lock", 0)):
        cluster.apply(commands.KvExpiring(commands.KvPut(key, b"v"), 3_600_000), stamp_ms)
    cluster.lock_elsewhere("lock", "held")
    last = cluster.machine.data_index
    own = other.put("own", "1")
    restored = other.restore(cluster.save())
    assert restored > last
    assert other.changes() == cluster.changes() | {restored: {"lock": ("held", None)}}
    assert [other.at("a", index) for index in indexes] == [b"%d" % number for number in range(20)]
    assert (other.at("lock", last), other.at("lock", restored)) == (b"held", 404)
    assert other.call("GET", f"/v1/changes?since={own}").status == 410
    assert other.sql("SELECT * FROM deadlines") == cluster.sql("SELECT * FROM deadlines")
    other.apply(commands.ExpireKeys(time.time_ns() // 1_000_000))
    assert other.sql("SELECT key FROM kv ORDER BY key") == [(b"a",), (b"later",)]


@pytest.mark.gate
@pytest.mark.parametrize("ignored", [False, True])
def test_restoring_an_archive_without_history_keeps_the_clusters_own_history(
    cluster: Cluster, other: Cluster, ignored: bool
) -> None:
    """The restore is recorded as a new revision of each changed key."""
    for key in ("same", "changed", "created", "secret/changed", "new"):
        other.put(key, "archived")
    for key in ("lost-same", "lost-changed", "lost-deleted", "lost-new"):
        other.lock_elsewhere(key, "archived")
    cluster.apply(SetRetention(rules={b"secret/": False}))
    for key in ("same", "lost-same"):
        cluster.put(key, "archived")
    for key in ("changed", "created", "deleted", "secret/changed", "lost-changed", "lost-deleted"):
        secret = cluster.put(key, "own") - 2
    for key in ("created", "lost-deleted"):
        cluster.apply(commands.KvDelete(key.encode()))
    before = cluster.changes()
    archive = other.save(KVORUM if ignored else CONSUL)
    restored = cluster.restore(archive, CONSUL + "?format=consul" * ignored)
    assert cluster.changes() == before | {
        secret: {"secret/changed": (None, "purged")},
        restored: {
            "changed": ("own", "archived"),
            "created": (None, "archived"),
            "deleted": ("own", None),
            "lost-changed": ("own", None),
            "lost-same": ("archived", None),
            "secret/changed": ("purged", "archived"),
        },
    }
    assert [cluster.at("same", index) for index in (restored - 1, restored)] == [410, b"archived"]
    revisions = json.loads(cluster.call("GET", "/v1/history/changed").body)["revisions"]
    assert [_text(revision, "Value") for revision in revisions] == ["archived", "own"]
    assert revisions[0]["Index"] == restored


def _random_command(rng: Random, index: int) -> Any:
    key = b"k%d" % rng.randrange(8)
    value = b"%d" % rng.randrange(3)
    operations = [
        commands.TxnOperation(rng.choice(["set", "delete"]), b"k%d" % rng.randrange(3), value)
        for _ in range(3)
    ]
    usual = [commands.KvPut(key, value), commands.KvPut(b"busy", b"%d" % index)] * 6
    return rng.choice(
        [
            *usual,
            commands.KvDelete(key),
            commands.Txn(operations),
            commands.KvExpiring(commands.KvPut(key, value), 60_000),
            commands.KvDeleteTree(b"k"),
            Revert(index - rng.randrange(min(index, 9)), force=True),
            Purge(key),
            SetRetention(rng.choice([0, 9, 9]), rng.choice([1_500, 4_000, 99_000]), {key: False}),
            TrimHistory(rng.choice([0, 1 << 50])),
        ]
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_any_random_history_can_be_restored(
    cluster: Cluster, make_node: Callable[[str], Any], monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """Historical reads are correct or rejected, and batching doesn't affect the resulting state."""
    monkeypatch.setattr(table_rows, "CHUNK_BYTES", 200)
    monkeypatch.setattr(restoring, "PAGE_ROWS", 2)
    rng = Random(seed)
    archives = []
    past: dict[int, bytes | int] = {}
    answers = []
    for _ in range(12):
        for _ in range(rng.randrange(40)):
            index = cluster.apply(_random_command(rng, cluster.machine.data_index))
            past[index] = (cluster.sql("SELECT value FROM kv WHERE key = x'6b30'") or [[404]])[0][0]
        if rng.random() < 0.4:
            cluster.lock_elsewhere(f"k{rng.randrange(3)}", "0")
        archives.append(cluster.save(rng.choice([KVORUM, KVORUM, CONSUL])))
        cluster.check()
        cluster.restore(rng.choice(archives[-3:]))
        for index in rng.sample(sorted(past), min(len(past), 25)):
            answers.append(cluster.at("k0", index))
            assert answers[-1] in (past[index], 410)
    assert {404, 410} < set(answers)
    node = make_node("follower")
    start = 0
    node.apply(*[None] * (cluster.log[0][0] - 1))
    while start < len(cluster.log):
        size = rng.randrange(1, 200)
        node.machine.apply(cluster.log[start : start + size], awaited=False)
        start += size
    assert node.machine.digest() == cluster.machine.digest()


def unpacked(archive: bytes) -> tuple[list[Row], Tables, int]:
    """Return a snapshot's keys, tables, and index."""
    keys: list[Row] = []
    tables: Tables = {}

    def take(read: Callable[[int], bytes]) -> None:
        header, records = state_bin.read(Unpacker(read))
        columns = {
            table.name: [column.name for column in table.columns_at(header.level)]
            for table in REGISTRY.tables
        }
        for record in records:
            if record.number == state_bin.KEY:
                keys.append(consul_records.unpack_key(record))
            elif record.number == state_bin.TABLE:
                piece = state_bin.decode_table_chunk(record)
                tables.setdefault(piece.table, []).extend(
                    dict(zip(columns[piece.table], row, strict=True))
                    for row in msgspec.msgpack.decode(piece.rows)
                )

    return keys, tables, Reader(io.BytesIO(archive).read).read_all(take).index


def repacked(
    archive: bytes, edit: Callable[[Tables], object], level: int = FEATURE_LEVEL, saved_ms: int = 1
) -> bytes:
    """Rebuild a snapshot with modified tables."""
    keys, tables, index = unpacked(archive)
    edit(tables)
    writer = Writer(io.BytesIO())
    writer.write(consul_records.pack_header(index, "", level, saved_ms))
    writer.write(b"".join(map(consul_records.pack_key, keys)))
    for name, found in tables.items():
        data = msgspec.msgpack.encode([list(row.values()) for row in found])
        writer.write(consul_records.pack_table_chunk(TableChunk(name, level, len(found), data)))
    return b"".join(writer.finish(index, 1, 0, KVORUM_VERSION))


@pytest.fixture
def archive(other: Cluster) -> bytes:
    """A snapshot with rows in every table except the actors table."""
    other.restore(other.save())
    for value in "123":
        other.put("a", value)
    other.apply(commands.KvExpiring(commands.KvPut(b"b", b"v"), 60_000))
    other.apply(SetRetention(rules={b"x": False}))
    return other.save()


def _set(table: str, row: int, **columns: object) -> Callable[[Tables], object]:
    return lambda tables: tables[table][row].update(columns)


CRAFTED: list[tuple[Callable[[Tables], object], str]] = [
    (_set("revisions", 1, previous=8), "does not follow its previous"),
    (_set("revisions", 2, previous=7), "revision chain"),
    (_set("revisions", 1, number=7), "revision chain"),
    (_set("revisions", 3, id=(1 << 63) - 1), "invalid id"),
    (_set("revisions", 0, id=9), "out of index order"),
    (_set("revisions", 0, old=b"x"), "contradictory"),
    (_set("revisions", 1, old_create_index=99), "index outside the range 0 to 11"),
    (_set("revisions", 1, at=7), "UNIQUE"),
    (_set("revisions", 1, key="a"), "Expected `bytes`"),
    (_set("revisions", 1, old_flags=1 << 63), "invalid row"),
    (_set("revisions", 1, more=1), "invalid row"),
    (_set("revisions", 2, deleted=1), "does not match its key"),
    (_set("heads", 0, number=(1 << 63) - 1), "invalid number"),
    (_set("heads", 0, at=99), "index outside the range"),
    (_set("changes", -1, at=99), "index outside the range"),
    (_set("changes", -1, kind="keys"), "does not match its revisions"),
    (_set("changes", -1, stamp_ms=1 << 62), "invalid time"),
    (_set("history", 0, bytes=-(1 << 63)), "invalid size"),
    (_set("history", 0, floor=99), "index outside the range"),
    (_set("history", 0, days=1 << 62), "invalid limits"),
    (_set("history", 0, id=2), "CHECK"),
    (_set("restores", 0, at=99), "index outside the range"),
    (_set("value_rules", 0, keep=2), "neither on nor off"),
    (_set("deadlines", 0, key=b"none"), "key that does not exist"),
    (_set("deadlines", 0, at_ms=1 << 62), "invalid time"),
    (lambda tables: tables["changes"].pop(1), "without a change"),
    (lambda tables: tables["heads"].pop(), "revision chain"),
    (lambda tables: tables["history"].clear(), "history is empty"),
    (lambda tables: tables.pop("history"), "history is missing"),
    (lambda tables: tables.update({"a;b": []}), "invalid name"),
]


@pytest.mark.gate
@pytest.mark.parametrize("saved_level", [BASELINE, FEATURE_LEVEL])
def test_restore_is_refused_if_the_archive_has_invalid_tables(
    cluster: Cluster, archive: bytes, saved_level: int
) -> None:
    """The error names the problem, no command is sent, and ``inspect`` finds the same problem."""
    cases = [(repacked(archive, edit, saved_level), problem) for edit, problem in CRAFTED]
    if saved_level > BASELINE:
        unknown_action = _set("changes", -1, facts=msgspec.msgpack.encode(["unknown"]))
        cases.append((repacked(archive, unknown_action), "can't be decoded"))
    cases.append((repacked(archive, lambda _: None, level=99), "needs feature level 99"))
    cases.append((repacked(archive, lambda _: None, level=5), "temporary kvorum 1.3 node"))
    for crafted, problem in cases:
        reply = cluster.call("PUT", CONSUL, crafted)
        assert (reply.status, problem in reply.body.decode()) == (500, True), (problem, reply.body)
        with pytest.raises(SnapshotInvalid, match=problem):
            restore.rehearse(io.BytesIO(crafted).read)
    assert not cluster.log
    assert not list(cluster.worker.settings.data_dir.glob("archive-*"))
    reply = cluster.call("PUT", CONSUL + "?format=consul", crafted)
    assert reply.status == 200
    assert reply.headers["X-Kvorum-Skipped"].endswith(" rows of tables")


@pytest.mark.gate
def test_restore_recomputes_derived_columns(cluster: Cluster, archive: bytes) -> None:
    """Sizes, cursors, and actors are corrected. Tables of uninstalled features are skipped."""

    def edit(tables: Tables) -> None:
        tables["history"][0].update(bytes=(1 << 63) - 1, swept=99, aged=99)
        tables["actors"].append(
            {"id": 7, "accessor": "a", "description": "forged", "auth_method": ""}
        )
        tables["changes"][0]["actor"] = 7
        tables["unknown"] = [{"id": 1}]

    cluster.restore(repacked(archive, edit))
    assert cluster.sql("SELECT * FROM actors") == []


@pytest.mark.parametrize("initial_level", [BASELINE])
def test_restoring_feature_tables_is_refused_at_too_low_a_feature_level(
    worker: Any, archive: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A partially upgraded cluster must not silently drop the history."""
    monkeypatch.setattr(restore, "LEVEL_SECONDS_MAX", 0)
    index = max(worker.put("a", b"%d" % number) for number in range(12))
    reply = worker.call("PUT", CONSUL, archive)
    assert reply.status == 501
    assert b"Finish upgrading every node" in reply.body
    assert worker.agent.machine.applied_index == index


@pytest.mark.gate
@pytest.mark.parametrize("saved_level", [BASELINE])
def test_restoring_an_older_backup_matches_restoring_it_before_the_upgrade(
    cluster: Cluster,
    other: Cluster,
    make_worker: Callable[..., Any],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Both paths run the same migrations, so they end with the same schema and rows."""
    monkeypatch.setattr(restore, "unused_index", lambda: 10**12)
    other.put("a", "1")
    other.apply(Revert(other.put("a", "2")))
    other.apply(commands.SetSchema(b"app/", b"{}"))
    other.apply(SetProtection(b"app/", RolloutPolicy(["1"], 1000, 1000)))
    last_index = other.machine.data_index
    archive = other.save()

    upgraded = Cluster(make_worker(initial_level=BASELINE))
    upgraded.restore(archive)
    upgraded.worker.raise_level()
    cluster.restore(archive)

    assert cluster.sql("SELECT prefix, checks_content FROM schemas") == [(b"app/", 1)]
    for source in (
        "(SELECT name, sql FROM sqlite_schema ORDER BY name)",
        f"changes WHERE at <= {last_index}",
        "revisions",
        "schemas",
        "protections",
    ):
        query = f"SELECT * FROM {source}"
        assert cluster.sql(query) == upgraded.sql(query)
