"""Saving and restoring kvorum and Consul snapshots through ``/v1/snapshot``."""

import io
import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import gevent
import pytest

from kvorum.snapshots import msgpack
from kvorum.snapshots.container import Writer
from service.domain.commands import Command, RestoreCommit, RestorePart
from service.domain.entries import Row, Session
from service.features.backup import consul_records, restore
from service.features.backup.parts import PART_BYTES, PART_ROWS
from service.store.rows.sessions import delayed_keys

REAL = Path(__file__).with_name("consul-1.8.7.tgz")
SNAPSHOT = "/v1/snapshot"
HIGH = 2**55
"""An index beyond the one that a restore skips to by itself."""
TEXT = "text/plain; charset=utf-8"


def archive(*packed: bytes, index: int = 3) -> bytes:
    """Build a snapshot file from records."""
    spool = io.BytesIO()
    writer = Writer(spool)
    writer.write(consul_records.pack_header(index) + b"".join(packed))
    return b"".join(writer.finish(index, 1, 0))


def state(worker: Any) -> tuple[Any, Any]:
    """All keys and sessions."""
    return worker.reader.list(b"").rows, worker.reader.sessions().sessions


def test_restore_brings_back_the_saved_keys(worker: Any) -> None:
    """Indexes, locks, and flags are restored too, and the response headers match Consul's."""
    session = json.loads(
        worker.call("PUT", "/v1/session/create", b'{"TTL":"10s","Name":"\xc3\xbc"}').body
    )["ID"]
    worker.call("PUT", f"/v1/kv/lock?acquire={session}", b"held")
    worker.call("PUT", "/v1/kv/flags?flags=18446744073709551615", bytes(range(256)) * 300)
    worker.put("gone")
    worker.call("DELETE", "/v1/kv/gone")
    before = state(worker)
    index = worker.agent.machine.applied_index
    saved = worker.call("GET", SNAPSHOT)
    assert saved.status == 200
    assert saved.headers["Content-Type"] == "application/x-gzip"
    assert {
        name: saved.headers[name]
        for name in ("X-Consul-Index", "X-Consul-Knownleader", "X-Consul-Lastcontact")
    } == {"X-Consul-Index": str(index), "X-Consul-Knownleader": "true", "X-Consul-Lastcontact": "0"}
    worker.call("DELETE", "/v1/kv/?recurse")
    worker.call("PUT", f"/v1/session/destroy/{session}")
    worker.put("since")
    assert worker.call("PUT", SNAPSHOT, saved.body)[::2] == (200, b"")
    assert state(worker) == before
    assert worker.reader.list(b"gone").index == index


@pytest.mark.parametrize("same_node_name", [False, True])
def test_archive_of_a_real_consul_is_restored(worker: Any, same_node_name: bool) -> None:
    """Keys, flags, and tombstones are restored, and a header counts the unsupported records.

    Sessions and their locks survive only if a member has the name of their Consul node.
    """
    if same_node_name:
        worker.agent.name = "real"
    reply = worker.call("PUT", SNAPSHOT, REAL.read_bytes())
    assert (reply.status, reply.body) == (200, b"")
    assert (
        reply.headers["X-Kvorum-Skipped"]
        == "5 registrations, 1 coordinates, 1 prepared queries, 1 chunks of commands, 1 federation"
        " states"
    )
    rows, sessions = state(worker)
    locked = [("app/lock", 0, 15, 15)] if same_node_name else []
    assert [(row.key.decode(), row.flags, row.create_index, row.modify_index) for row in rows] == [
        ("app/bin", 0, 9, 25),
        ("app/empty", 0, 10, 10),
        ("app/flags", (1 << 64) - 1, 8, 8),
        *locked,
        ("app/ü", 0, 13, 13),
    ]
    assert worker.index("/v1/kv/gone?recurse") == 12
    if not same_node_name:
        assert not sessions
        return
    assert [(session.ttl, session.ttl_ns, session.behavior) for session in sessions] == [
        ("60s", 60 * 10**9, "delete"),
        ("", 0, "release"),
    ]
    assert worker.call("PUT", f"/v1/kv/app/lock?release={sessions[0].id}", b"2").body == b"true"


@pytest.mark.parametrize("uri", ["/v1/kv/a", "/v1/kv/none", "/v1/kv/?recurse", "/v1/session/list"])
def test_restore_wakes_blocking_queries(worker: Any, uri: str) -> None:
    """They wake even if the index decreases, since they could otherwise wait forever."""
    worker.put("a")
    worker.call("PUT", "/v1/session/create")
    saved = worker.call("GET", SNAPSHOT).body
    worker.put("a", b"newer")
    worker.call("PUT", "/v1/session/create")
    index = worker.index(uri)
    before = worker.blocking.waiting
    job = gevent.spawn(
        worker.call, "GET", f"{uri}{'&' if '?' in uri else '?'}index={index + 100}&wait=10m"
    )
    worker.until(lambda: worker.blocking.waiting > before)
    worker.client.barrier()
    gevent.sleep(0.01)
    assert not job.ready()
    assert worker.call("PUT", SNAPSHOT, saved).status == 200
    assert int(job.get(timeout=60).headers["X-Consul-Index"]) <= index


@pytest.mark.gate
def test_large_archive_is_restored_in_parts(worker: Any) -> None:
    """This covers both many small keys and values that each fill a part."""
    rows = [
        Row(b"k%05d" % number, b"v" * (number % 50), number, 0, None, 1, 2)
        for number in range(3000)
    ]
    rows += [Row(b"large%d" % number, b"x" * 500_000, 0, 0, None, 1, 2) for number in range(3)]
    commands: list[Command] = []
    worker.agent.on_command = commands.append
    body = archive(
        *map(consul_records.pack_key, rows),
        *(consul_records.pack_tombstone(b"t%d" % number, 2) for number in range(3000)),
    )
    for _ in range(2):
        assert worker.call("PUT", SNAPSHOT, body, Transfer_Encoding="chunked").status == 200
        assert state(worker)[0] == rows
    parts = [command for command in commands if isinstance(command, RestorePart)]
    assert len(parts) > 10
    assert (
        max(sum(len(row.key) + len(row.value) for row in part.rows) for part in parts)
        <= 500_000 + PART_BYTES
    )
    assert max(len(part.rows) for part in parts) <= PART_ROWS


SESSION = Session(
    "11111111-aaaa-4aaa-8aaa-111111111111", "", "n", 0, "release", "10s", 0, None, None, 1, 1
)


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (b"", "failed to decompress snapshot: EOF"),
        (b"garbage", "failed to decompress snapshot: unexpected EOF"),
        (REAL.read_bytes()[:-100], "unexpected EOF"),
        (REAL.read_bytes() + b"more", "gzip: "),
        (archive(b"\x7f\x81"), "is truncated"),
        (archive(consul_records.pack_key(Row(b"", b"", 0, 0, None, 1, 1))), "has no name"),
        (
            archive(
                consul_records.pack_key(Row(b"big", b"x" * (512 * 1024 + 1), 0, 0, None, 1, 1))
            ),
            "524289 bytes long; kv_value_bytes_max is 524288",
        ),
        (
            archive(consul_records.pack_session(SESSION._replace(id="x"))),
            "the session 'x' at byte 12",
        ),
        (archive(consul_records.pack_session(SESSION._replace(ttl="soon"))), "can't be used: "),
        (
            archive(consul_records.pack_session(SESSION._replace(behavior="keep"))),
            "has the behavior 'keep'; allowed: release, delete",
        ),
        (archive(b"\x02" + msgpack.mapping([(b"Key", msgpack.TRUE)])), "Key is True, not a string"),
        (
            archive(b"\x07\xdd\x00\x10\x00\x00" + b"\xc0" * (1 << 20)),
            "holds more than 100000 values",
        ),
        (
            archive(b"\x07" + msgpack.text(bytes(9 << 20))),
            "is longer than 8912896 bytes",
        ),
    ],
)
def test_invalid_archive_changes_nothing(worker: Any, body: bytes, text: str) -> None:
    """The error explains the problem, and no command is proposed."""
    worker.put("mine")
    before = state(worker)
    index = worker.agent.machine.applied_index
    reply = worker.call("PUT", SNAPSHOT, body)
    assert (reply.status, reply.headers["Content-Type"], reply.headers["X-Kvorum-Outcome"]) == (
        500,
        TEXT,
        "rejected",
    )
    assert text in reply.body.decode()
    assert (state(worker), worker.agent.machine.applied_index) == (before, index)


@pytest.mark.parametrize("method", ["GET", "PUT"])
def test_another_datacenter_is_refused(worker: Any, method: str) -> None:
    reply = worker.call(method, SNAPSHOT + "?dc=nope", b"")
    assert (reply.status, reply.body) == (500, b"No path to datacenter")


@pytest.mark.parametrize("kind", [RestorePart, RestoreCommit])
def test_restore_resends_a_command_whose_response_was_lost(
    worker: Any, kind: type[Command]
) -> None:
    """The agent connection drops after a command is applied. The retry has no further effect."""
    worker.put("a", b"saved")
    saved = worker.call("GET", SNAPSHOT).body
    worker.put("a", b"newer")
    seen: list[Command] = []

    def watch(command: Command) -> None:
        seen.append(command)
        worker.agent.drop_on_propose = isinstance(command, kind) and not any(
            isinstance(earlier, kind) for earlier in seen[:-1]
        )

    worker.agent.on_command = watch
    assert worker.call("PUT", SNAPSHOT, saved).status == 200
    assert len([command for command in seen if isinstance(command, kind)]) == 2
    assert worker.call("GET", "/v1/kv/a?raw").body == b"saved"


@pytest.mark.parametrize(
    ("kind", "outcome"), [(RestorePart, "rejected"), (RestoreCommit, "unknown")]
)
def test_restore_timeout_has_an_unknown_outcome_only_at_the_commit_step(
    worker: Any, monkeypatch: pytest.MonkeyPatch, kind: type[Command], outcome: str
) -> None:
    """The earlier steps don't change the visible state."""
    limit = "STEP_SECONDS_MAX" if kind is RestorePart else "COMMIT_SECONDS_MAX"
    monkeypatch.setattr(restore, limit, 0.2)
    worker.put("a", b"saved")
    saved = worker.call("GET", SNAPSHOT).body
    worker.agent.on_command = lambda command: setattr(
        worker.agent, "drop_on_propose", isinstance(command, kind)
    )
    reply = worker.call("PUT", SNAPSHOT, saved)
    assert (reply.status, reply.headers["X-Kvorum-Outcome"]) == (500, outcome)


def test_only_a_stale_save_works_without_a_leader(worker: Any) -> None:
    saved = worker.call("GET", SNAPSHOT).body
    worker.agent.failing = "no-leader"
    for method, body in (("PUT", saved), ("GET", None)):
        reply = worker.call(method, SNAPSHOT, body)
        assert (reply.status, reply.body) == (500, b"No cluster leader")
    assert worker.call("GET", SNAPSHOT + "?stale").status == 200


@pytest.mark.slow
def test_large_restore_does_not_block_other_requests(worker: Any) -> None:
    body = archive(
        *(
            consul_records.pack_key(Row(b"k%06d" % number, b"v", 0, 0, None, 1, 2))
            for number in range(20_000)
        )
    )
    worker.put("a")
    job = gevent.spawn(worker.call, "PUT", SNAPSHOT, body)
    turns = 0
    while not job.ready():
        gevent.sleep(0)
        turns += 1
    assert job.get().status == 200
    assert turns > 100


@pytest.mark.gate
def test_unpacking_a_compression_bomb_does_not_block_other_requests(worker: Any) -> None:
    spool = io.BytesIO()
    writer = Writer(spool)
    writer.write(bytes(16 << 20))
    job = gevent.spawn(worker.call, "PUT", SNAPSHOT, b"".join(writer.finish(3, 1, 0)))
    turns = 0
    while not job.ready():
        gevent.sleep(0.000_001)
        turns += 1
    assert b"does not begin with the header of a Consul" in job.get().body
    assert turns > 100


def test_restore_is_refused_without_disk_space(
    worker: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The check happens before anything is decompressed or proposed."""
    monkeypatch.setattr(restore, "disk_usage", lambda _: SimpleNamespace(free=100))
    commands: list[Command] = []
    worker.agent.on_command = commands.append
    reply = worker.call("PUT", SNAPSHOT, REAL.read_bytes())
    assert reply.status == 500
    assert reply.body.endswith(b"bytes long; the limit is 50")
    assert commands == []


def test_consuls_archive_does_not_turn_on_the_removal_of_dead_servers(worker: Any) -> None:
    """Consul's default would permanently remove a rebooting node. Our format keeps the setting."""
    path = "/v1/operator/autopilot/configuration"
    worker.call("PUT", path, b'{"CleanupDeadServers":true}')
    own = worker.call("GET", f"{SNAPSHOT}?format=kvorum").body
    for saved, expected in ((REAL.read_bytes(), False), (own, True)):
        assert worker.call("PUT", SNAPSHOT, saved).status == 200
        assert json.loads(worker.call("GET", path).body)["CleanupDeadServers"] is expected


def test_autopilot_numbers_of_64_bits_survive_a_restore(worker: Any) -> None:
    """They can use the full range of Go's integer types."""
    path = "/v1/operator/autopilot/configuration"
    assert (
        worker.call(
            "PUT", path, b'{"MaxTrailingLogs":%d,"MinQuorum":%d}' % ((1 << 64) - 1, 1 << 63)
        ).body
        == b"true"
    )
    assert worker.call("PUT", SNAPSHOT, worker.call("GET", SNAPSHOT).body).status == 200
    told = json.loads(worker.call("GET", path).body)
    assert (told["MaxTrailingLogs"], told["MinQuorum"]) == ((1 << 64) - 1, 1 << 63)


@pytest.mark.parametrize(
    "body",
    [
        archive(index=HIGH),
        archive(consul_records.pack_key(Row(b"app/a", b"", 0, 0, None, HIGH, 2))),
        archive(consul_records.pack_tombstone(b"app/gone", HIGH)),
        archive(consul_records.pack_index(b"nodes", HIGH)),
    ],
    ids=["header", "key", "tombstone", "table"],
)
def test_query_with_an_index_from_before_the_restore_sees_the_next_write(
    worker: Any, body: bytes
) -> None:
    """New indexes exceed every index anywhere in the snapshot."""
    assert worker.call("PUT", SNAPSHOT, body).status == 200
    waiting = gevent.spawn(worker.index, f"/v1/kv/app/?recurse&index={HIGH}&wait=5m")
    worker.until(lambda: worker.blocking.waiting)
    assert worker.call("PUT", "/v1/kv/app/b", b"1").headers["X-Kvorum-Index"] == str(HIGH + 2)
    assert waiting.get(timeout=60) == worker.index(SNAPSHOT) == HIGH + 2


def test_query_with_a_future_index_waits_until_a_write_exceeds_it(worker: Any) -> None:
    """This matches Consul."""
    waiting = gevent.spawn(worker.index, "/v1/kv/a?index=8&wait=5m")
    worker.until(lambda: worker.blocking.waiting)
    assert [worker.put("a", b"%d" % number) for number in range(6)][-1] == 9
    assert waiting.get(timeout=60) == 9


def test_archive_with_a_duplicate_session_is_restored(worker: Any) -> None:
    """This matches Consul."""
    id_ = "11111111-1111-1111-1111-111111111111"
    packed = consul_records.pack_session(
        Session(id_, "a", "n1", 0, "release", "", 0, None, None, 1, 1)
    )
    assert worker.call("PUT", SNAPSHOT, archive(packed, packed)).status == 200
    assert [session.id for session in worker.reader.sessions().sessions] == [id_]


def test_restore_ends_the_sessions_of_nodes_that_are_not_members(worker: Any) -> None:
    """The effect is the same as destroying them."""
    packed = []
    owners = [("N1", "release"), ("gone", "release"), ("gone", "delete")]
    ids = [f"{number}1111111-aaaa-4aaa-8aaa-111111111111" for number in range(3)]
    for id_, (node, behavior) in zip(ids, owners, strict=True):
        session = Session(id_, "", node, 10**9, behavior, "", 0, None, None, 2, 2)
        row = Row(id_[0].encode(), b"held", 0, 1, id_, 3, 3)
        packed += [consul_records.pack_session(session), consul_records.pack_key(row)]
    assert worker.call("PUT", SNAPSHOT, archive(*packed, index=HIGH)).status == 200
    rows, sessions = state(worker)
    assert [session.id for session in sessions] == ids[:1]
    assert [(row.session, row.modify_index) for row in rows] == [(ids[0], 3), (None, HIGH + 1)]
    assert worker.index("/v1/kv/2?recurse") == worker.index("/v1/session/list") == HIGH + 1
    assert list(worker.reader.tables(lambda it: delayed_keys(it, b""))[0]) == [b"1", b"2"]


def test_idempotency_keys_survive_restoring_an_archive_with_a_much_higher_index(
    worker: Any,
) -> None:
    """Skipped indexes don't count toward an idempotency key's age or change responses."""
    first = worker.call("PUT", "/v1/kv/a", b"1", Idempotency_Key="k")
    refused = worker.call("PUT", "/v1/kv/a", b"2", Idempotency_Key="k")
    assert worker.call("PUT", SNAPSHOT, archive(index=10**12)).status == 200
    again = worker.call("PUT", "/v1/kv/a", b"1", Idempotency_Key="k")
    assert again.headers["Idempotency-Replayed"] == "true"
    assert again.headers["X-Kvorum-Index"] == first.headers["X-Kvorum-Index"]
    assert worker.call("PUT", "/v1/kv/a", b"2", Idempotency_Key="k").body == refused.body


def test_restore_is_refused_if_the_raft_index_of_the_archive_exceeds_the_limit(worker: Any) -> None:
    """The limit doesn't apply if the cluster has already reached that index."""
    reply = worker.call("PUT", SNAPSHOT, archive(index=2**62 + 1))
    assert reply.body == b"the snapshot contains index %d; the limit is %d" % (2**62 + 1, 2**62)
    assert worker.agent.machine.applied_index == 3
    assert worker.call("PUT", SNAPSHOT, archive(index=2**62)).status == 200
    index = worker.put("a")
    assert worker.call("PUT", SNAPSHOT, worker.call("GET", SNAPSHOT).body).status == 200
    assert worker.call("PUT", "/v1/kv/a", b"2", If_Match=f'"{index}"').body == b"true"
