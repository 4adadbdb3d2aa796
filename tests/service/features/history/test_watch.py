"""``/v1/watch``, tested with the real web server over socket pairs."""

import base64
import json
import math
import random
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import gevent
import gevent.socket
import pytest

from service.api.reads import partition_alarm
from service.domain import commands
from service.features.history.web import events, feeds
from service.ipc import protocol
from tests.support.acl_admin import AclAdmin
from tests.support.api_worker import Worker
from tests.support.watch_server import KIB, Server
from tests.support.watching import WAIT_TIMEOUT_SECONDS

APP = 'key_prefix "app/" { policy = "read" } key "app/secret" { policy = "deny" }'


@pytest.fixture
def serve(
    worker: Worker, make_worker: object, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Callable[[Worker], Server]]:
    """Provide servers that stop before their workers, with no heartbeats to mask missed wakeups."""
    del worker, make_worker
    monkeypatch.setattr(feeds, "HEARTBEAT_SECONDS", 10 * WAIT_TIMEOUT_SECONDS)
    made: list[Server] = []

    def make(served: Worker) -> Server:
        made.append(Server(served))
        return made[-1]

    yield make
    for server in made:
        server.close()


@pytest.fixture
def server(serve: Callable[[Worker], Server], worker: Worker) -> Server:
    """A server without access control."""
    return serve(worker)


@pytest.fixture
def guarded(serve: Callable[[Worker], Server], acl: AclAdmin) -> Server:
    """A server with access control."""
    return serve(acl.worker)


@pytest.fixture
def beating(serve: object, monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the heartbeat interval."""
    del serve
    monkeypatch.setattr(feeds, "HEARTBEAT_SECONDS", 0.02)


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> list[events.Cursor]:
    """Record the cursor of each feed read."""
    found: list[events.Cursor] = []
    read = events.read

    def counted(connection: Any, selection: Any, cursor: Any, *rest: Any, **named: Any) -> Any:
        found.append(cursor)
        return read(connection, selection, cursor, *rest, **named)

    monkeypatch.setattr(events, "read", counted)
    return found


@pytest.mark.parametrize("version", ["1.0", "1.1"])
def test_watch_event_equals_the_history_entry_of_its_change(server: Server, version: str) -> None:
    """The stream starts now, shows only its prefix, and is neither compressed nor buffered."""
    before = server.put("app/a", b"old")
    watcher = server.watch("prefix=app/", version=version, Accept_Encoding="gzip")
    assert watcher.position == before
    headers = watcher.response.headers
    names = "Content-Type", "X-Accel-Buffering", "Content-Encoding"
    assert [headers[name] for name in names] == ["text/event-stream", "no", None]
    server.put("other")
    for value in (b"new", bytes(200 * KIB)):
        server.worker.call("PUT", "/v1/kv/app/a", value, X_Change_Reason="why")
        (listed,) = json.loads(server.worker.call("GET", "/v1/changes?limit=1").body)["changes"]
        assert base64.b64decode(listed["Keys"][0]["New"]) == value
        assert watcher.event() == ("change", listed["Index"], listed)
    assert protocol.Interest(b"app/", b"app0", on=True) in server.worker.agent.frames


def test_renewing_a_ttl_wakes_neither_a_stream_nor_a_blocking_query(server: Server) -> None:
    """Adding and clearing the TTL are changes that a stream reports, but keep the ModifyIndex."""
    index = server.put("app/a")
    watcher = server.watch("prefix=app/")
    query = gevent.spawn(server.worker.call, "GET", f"/v1/kv/app/a?raw&index={index}")
    server.settle()
    put = commands.KvPut(b"app/a", b"v")
    added, *_ = (server.apply(commands.KvExpiring(put, hours * 3_600_000)) for hours in (1, 2, 3))
    cleared = server.apply(put)
    assert [watcher.next().id, watcher.next().id] == [added, cleared]
    assert len(json.loads(server.worker.call("GET", "/v1/changes").body)["changes"]) == 3
    server.put("app/a", b"changed")
    assert query.get().body == b"changed"


def test_stream_starts_after_the_since_parameter_or_last_event_id_header(server: Server) -> None:
    """``since`` is an index or a time, and the header overrides it."""
    first, second, third = (server.put(key) for key in "abc")
    assert server.watch(f"since={first}").next().id == second
    assert server.watch(f"since={first}", Last_Event_ID=second).next().id == third
    assert server.watch("prefix=a&since=2001-01-01T00:00:00Z").next().id == first
    assert server.watch("since=2999-01-01T00:00:00Z").position == third
    for refused in (
        server.watch(f"since={third + 1}"),
        server.watch("since=yesterday"),
        server.watch("index=1"),
        server.watch(Last_Event_ID="x"),
    ):
        assert refused.problem()[0] == 400


def test_lagging_node_catches_up_before_it_starts_a_stream(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client's index is ahead of this node's until the read barrier completes."""
    position = server.put("a") + 1
    barrier = server.worker.client.barrier

    def catch_up(*arguments: Any, **named: Any) -> Any:
        server.put("b")
        return barrier(*arguments, **named)

    monkeypatch.setattr(server.worker.client, "barrier", catch_up)
    assert server.watch("stale", Last_Event_ID=position).position == position


@pytest.mark.usefixtures("beating")
def test_heartbeat_advances_an_idle_stream_without_reads(server: Server, reads: list[Any]) -> None:
    """The heartbeat's index advances past unrelated changes without scanning them."""
    watcher = server.watch("prefix=quiet/")
    assert watcher.event().name == "heartbeat"
    reads.clear()
    last = [server.put("busy", bytes([number])) for number in range(5)][-1]
    while watcher.position != last:
        assert watcher.event().name == "heartbeat"
    index = server.put("quiet/a")
    assert (watcher.next().id, reads) == (index, [events.Cursor(last)])


@pytest.mark.gate
def test_change_is_read_once_for_all_streams_that_watch_the_same_keys(
    guarded: Server, acl: AclAdmin, reads: list[Any]
) -> None:
    """This includes streams with other tokens that may read the same keys."""
    secrets = [acl.token(APP, f"p{number}")["SecretID"] for number in range(3)]
    watchers = [guarded.watch("prefix=app/", X_Consul_Token=secret) for secret in secrets * 100]
    for value in (b"joins them", b"counts"):
        guarded.settle()
        reads.clear()
        index = guarded.put("app/a", value)
        assert {watcher.next().id for watcher in watchers} == {index}
    assert len(reads) == 1
    facts = {
        (*stream.topic.prefixes, stream.address, stream.cursor.after)
        for stream in guarded.streams()
    }
    assert facts == {(b"app/", "a", index)}
    assert len({stream.authorizer.accessor for stream in guarded.streams()}) == 3


@pytest.mark.slow
def test_stream_resumed_within_a_multipart_change_resends_all_parts(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the last part carries the event ID. A single revert restores all the keys."""
    # On a busy machine, reverting this many keys can take longer than the default write timeout.
    client = server.worker.client
    monkeypatch.setattr(client, "propose", partial(client.propose, timeout=math.inf))
    count = 10
    keys = [f"tree/{number:05}" for number in range(count * 10_000)]
    before = server.apply(*(commands.KvPut(key.encode(), b"v", 0) for key in keys))
    broken = server.watch("prefix=tree/")
    server.worker.call("DELETE", "/v1/kv/tree/?recurse")
    assert [broken.event().data["More"] for _ in range(2)] == [True, True]
    broken.close()
    assert broken.position == before
    resumed = server.watch("prefix=tree/", Last_Event_ID=broken.position)
    parts = [resumed.event() for _ in range(count)]
    assert [key for part in parts for key in part.keys] == keys
    assert {part.data["Index"] for part in parts} == {before + 1}
    assert [(part.id, "More" in part.data) for part in parts] == [(None, True)] * (count - 1) + [
        (before + 1, False)
    ]
    reply = server.worker.call("POST", "/v1/revert", b'{"Index":%d}' % (before + 1))
    assert reply.status == 200, reply.body
    done = json.loads(reply.body)
    assert (done["Count"], len(done["Keys"]), server.worker.reader.totals().keys) == (
        len(keys),
        1_000,
        len(keys),
    )


@pytest.mark.gate
def test_slow_clients_delay_nobody_and_miss_nothing(server: Server) -> None:
    """They share one spill file and eventually receive every change."""
    slow = [server.watch() for _ in range(20)]
    fast = server.watch()
    indexes = [server.put("small")]
    assert fast.next().id == indexes[0]
    server.worker.until(lambda: {stream.cursor.after for stream in server.streams()} == {*indexes})
    for number in range(6):
        indexes.append(server.put("large", bytes([number]) * 100 * KIB))
        assert fast.next().id == indexes[-1]
    server.worker.until(lambda: 100 * KIB < server.buffers.disk.total < 200 * KIB)
    assert server.buffers.memory.total == 0
    for watcher in slow[:3]:
        assert [watcher.next().id for _ in indexes] == indexes


@pytest.mark.slow
@pytest.mark.usefixtures("beating")
@pytest.mark.parametrize("seed", range(3))
def test_reconnecting_clients_get_each_change_exactly_once(server: Server, seed: int) -> None:
    """Clients pause and reconnect at random while keys change, and the agent's socket breaks."""
    rng = random.Random(seed)
    written: list[int] = []
    start = server.put("start")

    def follow(own: random.Random) -> list[int]:
        seen: list[int] = []
        watcher = server.watch("prefix=app/", Last_Event_ID=start)
        while True:
            event = watcher.event()
            if event.name == "change":
                seen.append(event.data["Index"])
                if event.keys == ["app/end"]:
                    return seen
            if own.random() < 0.05 or event.name == "end":
                watcher.close()
                position = watcher.position
                while (
                    watcher := server.watch("prefix=app/", Last_Event_ID=position)
                ).position is None:
                    watcher.close()  # rejected while the agent is down
            gevent.sleep(own.choice([0, 0, 0, 0.01]))

    clients = [gevent.spawn(follow, random.Random(rng.random())) for _ in range(5)]
    for number in range(150):
        key = rng.choice(["app/a", "app/b", "other"])
        index = server.put(key, b"%d" % number + bytes(rng.choice([0, 0, 0, 9, 40]) * KIB))
        written += [index] if key != "other" else []
        if number == 75:
            server.worker.agent.drop()
        gevent.sleep(rng.choice([0, 0.001, 0.005]))
    written.append(server.put("app/end"))
    assert [client.get(timeout=WAIT_TIMEOUT_SECONDS) for client in clients] == [written] * 5


def test_stream_ends_if_retention_deletes_changes_it_has_not_sent(server: Server) -> None:
    """A stream never skips trimmed changes. It ends, and can't be resumed."""
    slow = server.watch("prefix=busy")
    start = server.put("quiet")
    first = server.put("busy", bytes(100 * KIB))
    server.worker.until(lambda: server.buffers.disk.total)
    for number in range(1, 30):
        server.put("busy", bytes([number]) * 40 * KIB)
    server.trim()
    assert (slow.next().id, slow.reason()) == (first, "history-gone")
    status, problem = server.watch("prefix=busy", Last_Event_ID=first).problem()
    assert status == 410
    assert server.watch(f"prefix=busy&since={problem['oldest']}").position == problem["oldest"]
    assert server.watch(f"prefix=quiet&since={start}").position == start


def test_stream_omits_forbidden_keys(guarded: Server, acl: AclAdmin, reads: list[Any]) -> None:
    """Changes to hidden keys cause no events or reads. Non-key changes are hidden too."""
    secret = acl.token(APP)["SecretID"]
    assert guarded.watch("prefix=app/").problem()[0] == 403
    assert guarded.watch("prefix=other/", X_Consul_Token=secret).problem()[0] == 403
    assert guarded.watch(X_Consul_Token="unknown").problem()[0] == 403
    watcher = guarded.watch(X_Consul_Token=secret)
    assert watcher.response.headers["X-Consul-Results-Filtered-By-ACLs"] == "true"
    acl.token(APP, "another")
    assert (guarded.put("app/a"), ["app/a"]) == ((event := watcher.event()).id, event.keys)
    guarded.settle()
    reads.clear()
    guarded.put("app/secret")
    assert acl.get("/v1/changes")[0] == 200
    assert reads == []
    acl.call("DELETE", "/v1/kv/app/?recurse")
    assert watcher.event().keys == ["app/a"]


def test_management_token_sees_acl_changes_and_purges(guarded: Server, acl: AclAdmin) -> None:
    """Changes that touch no key wake the stream too."""
    guarded.put("a")
    watcher = guarded.watch(X_Consul_Token=acl.secret)
    assert guarded.put("a", b"new") == watcher.event().id
    acl.put("/v1/acl/policy", {"Name": "p", "Rules": APP})
    assert watcher.event().data["Kind"] == "acl"
    acl.call("DELETE", "/v1/history/a")
    assert watcher.event().data["Kind"] == "purge"
    assert acl.worker.client.connection == 1  # a reconnection would wake the stream too


@pytest.mark.parametrize("rules", [None, "", 'key_prefix "" { policy = "read" }'])
def test_changed_permissions_end_the_stream(
    guarded: Server, acl: AclAdmin, rules: str | None
) -> None:
    """The token is deleted, loses access, or gains access. Other streams on the feed continue."""
    token = acl.token(APP)
    other = acl.token(APP, "other")
    watcher = guarded.watch("prefix=app/", X_Consul_Token=token["SecretID"])
    staying = guarded.watch("prefix=app/", X_Consul_Token=other["SecretID"])
    assert guarded.put("app/a") == watcher.next().id == staying.next().id
    if rules is None:
        acl.call("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    else:
        acl.put(f"/v1/acl/policy/{token['Policies'][0]['ID']}", {"Name": "p", "Rules": rules})
    assert watcher.reason() == "permission"
    assert guarded.put("app/b") == staying.next().id


def test_stream_sends_nothing_after_its_token_is_revoked(
    guarded: Server, acl: AclAdmin, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The worker learns of the revocation only together with a later change."""
    token = acl.token(APP)
    watcher = guarded.watch("prefix=app/", X_Consul_Token=token["SecretID"])
    assert guarded.put("app/a") == watcher.next().id
    with monkeypatch.context() as patch:
        patch.setattr(acl.worker.agent, "announce", lambda _: None)
        acl.call("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    guarded.put("app/b")
    assert watcher.reason() == "permission"


@pytest.mark.usefixtures("beating")
def test_stream_ends_when_its_token_expires(
    guarded: Server, acl: AclAdmin, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The stream ends although the state has not changed."""
    acl.token(APP)
    _, token = acl.put("/v1/acl/token", {"Policies": [{"Name": "p"}], "ExpirationTTL": "1h"})
    watcher = guarded.watch("prefix=app/", X_Consul_Token=json.loads(token)["SecretID"])
    assert watcher.event().name == "heartbeat"
    later = time.time_ns() + 2 * 3600 * 10**9
    monkeypatch.setattr(time, "time_ns", lambda: later)
    assert watcher.reason() == "permission"


def test_stream_ends_when_the_acl_is_turned_on(server: Server) -> None:
    """The stream's permission was never checked."""
    watcher = server.watch()
    assert server.put("a") == watcher.next().id
    server.worker.agent.configure(acl_enabled=True, acl_default_policy="deny")
    assert watcher.reason() == "permission"


@pytest.mark.gate
@pytest.mark.parametrize("query", ["", "?format=kvorum"])
def test_a_restore_ends_the_stream(server: Server, query: str) -> None:
    """No event says what a restore has changed, so the client must read the keys again."""
    server.put("app/a")
    archive = server.worker.call("GET", f"/v1/snapshot{query}").body
    watcher = server.watch("prefix=app/")
    assert server.put("app/b") == watcher.next().id
    assert server.worker.call("PUT", "/v1/snapshot", archive).status == 200
    assert watcher.reason() == "restore"
    status, problem = server.watch("prefix=app/", Last_Event_ID=watcher.position).problem()
    assert status == 410
    resumed = server.watch(f"prefix=app/&since={problem['oldest']}")
    assert server.put("app/c") == resumed.next().id


def test_cut_off_node_ends_and_refuses_streams(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(partition_alarm, "PROBE_INTERVAL_SECONDS", 0.01)
    watcher = server.watch()
    server.worker.agent.failing = "no-leader"
    server.worker.agent.update_state(leader_known=False, leading=False)
    monkeypatch.setattr(partition_alarm, "CUT_OFF_SECONDS", 0.05)
    assert watcher.reason() == "no-leader"
    assert server.watch().problem()[0] >= 500


def test_stopping_worker_ends_its_streams(server: Server) -> None:
    """Streams opened during shutdown end too."""
    watcher = server.watch()
    server.worker.fast.release()
    assert (watcher.reason(), server.watch().reason()) == ("stopping", "stopping")


def test_streams_count_towards_the_blocking_query_limit(
    serve: Callable[[Worker], Server], make_worker: Callable[..., Worker]
) -> None:
    """The client with the most streams is evicted first, and disconnecting frees a slot."""
    server = serve(make_worker(blocking_queries_max=3))
    oldest, *_ = [server.watch(f"prefix={number}") for number in range(3)]
    assert server.watch().problem()[0] == 429
    server.watch(client="b")
    assert oldest.reason() == "limit"
    server.worker.fast.on_disconnect(server.served[1])
    server.worker.until(lambda: server.worker.blocking.waiting == 2)
    assert protocol.Interest(b"0", b"1", on=False) in server.worker.agent.frames


def test_stream_works_on_a_plain_wsgi_server(server: Server) -> None:
    """Other servers don't provide a stream writer. HEAD requests don't open a stream."""
    assert server.worker.call("HEAD", "/v1/watch").body == b""
    pieces = server.worker.open("GET", "/v1/watch")
    assert next(pieces).startswith(b"event: heartbeat\n")
    index = server.put("a")
    assert next(pieces).startswith(b"event: change\nid: %d\ndata: {" % index)
    del pieces


@pytest.mark.gate
def test_streams_that_share_their_first_read_each_keep_their_own_token(
    guarded: Server, acl: AclAdmin
) -> None:
    """They share the first read, because the tokens have the same rules."""
    tokens = [acl.token(APP, f"p{number}") for number in range(6)]
    gevent.joinall(
        [gevent.spawn(guarded.watch, "prefix=app/", X_Consul_Token=t["SecretID"]) for t in tokens],
        raise_error=True,
    )
    guarded.worker.until(lambda: len(guarded.streams()) == len(tokens))
    found = {(stream.token, stream.authorizer.accessor) for stream in guarded.streams()}
    assert found == {(token["SecretID"], token["AccessorID"]) for token in tokens}


def test_indexes_of_another_cluster_are_refused(server: Server) -> None:
    """Every route that takes an index returns its cluster ID and rejects any other."""
    index = server.put("a/k")
    call = server.worker.call
    reads = "changes?since=", "diff?from=", "history/a/k?start=", "settings?prefix=a/&at="
    plan = {"Prefix": "a/", "Seen": index}
    writes = {
        "rollback": plan | {"To": index},
        "rollouts": plan | {"Keys": []},
        "revert": {"Index": index},
    }
    requests = [("GET", f"/v1/{path}{index}", b"") for path in reads]
    requests += [(method, "/v1/kv/a/k?cas=1", b"") for method in ("GET", "PUT", "DELETE")]
    for dry in (True, False):
        requests += [
            ("POST", f"/v1/{path}", json.dumps(body | {"DryRun": dry}).encode())
            for path, body in writes.items()
        ]
    for request in requests:
        assert call(*request, X_Kvorum_Cluster="old").status == 410, request
        assert call(*request, X_Kvorum_Cluster="c1").headers.get("X-Kvorum-Cluster") == "c1", (
            request
        )
    assert call("PUT", "/v1/kv/b", X_Kvorum_Cluster="*").headers["X-Kvorum-Cluster"] == "c1"
    assert server.watch("cluster=old", Last_Event_ID=index).problem()[0] == 410
    assert server.watch("since=999", X_Kvorum_Cluster="old").problem()[0] == 410
    assert server.watch("cluster=c1").response.headers["X-Kvorum-Cluster"] == "c1"
