"""A 404 from a proxy without a backend, or from the wrong server, isn't an empty store."""

import io
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from kvorum import Client, ClientError
from kvorum.errors import Unreachable
from kvorum.history.watch import Disconnected, Heartbeat
from kvorum.locks.session import LockOptions, LockSession

LEADER = "/v1/status/leader"
PAGE = "404 page not found"
READS = pytest.mark.parametrize(
    ("read", "stored", "missing"),
    [
        pytest.param(lambda client: client.load("app/"), {"color": "red"}, {}, id="load"),
        pytest.param(lambda client: client.keys("app/"), ["app/color"], [], id="keys"),
        pytest.param(
            lambda client: (entry := client.get("app/color")) and entry.value,
            b"red",
            None,
            id="get",
        ),
    ],
)
Read = Callable[[Client], Any]


def paths(node: Any) -> list[str]:
    """Return the path of each request that a node received, without its query."""
    return [target.partition("?")[0] for _, target in node.requests]


@READS
def test_a_read_fails_or_fails_over_if_there_is_no_node(
    node: Any, other: Any, read: Read, stored: Any, missing: Any
) -> None:
    node.fail(404, PAGE)
    other.store("app/color", b"red")
    with Client() as client, pytest.raises(Unreachable, match=f"{node.address}.*404 for {LEADER}"):
        read(client)
    with Client([node.address, other.address]) as client:
        assert read(client) == stored != missing


@READS
def test_a_read_is_repeated_in_case_the_node_just_came_back(
    node: Any, read: Read, stored: Any, missing: Any
) -> None:
    node.store("app/color", b"red")
    node.fail(404, PAGE, times=1)
    with Client() as client:
        assert read(client) == stored != missing
    assert node.requests == [node.requests[0], ("GET", LEADER), node.requests[0]]


@READS
def test_keys_can_be_missing_behind_a_proxy_with_its_own_404_page(
    node: Any, read: Read, stored: Any, missing: Any
) -> None:
    node.proxy = lambda path: 404 if path.startswith("/v1/kv/") else None
    with Client() as client:
        assert read(client) == missing != stored


@pytest.mark.parametrize("status", [401, 403, 503])
def test_a_key_can_be_missing_if_that_proxy_also_blocks_the_leader_endpoint(
    node: Any, status: int
) -> None:
    node.proxy = lambda path: status if path == LEADER else 404
    with Client() as client:
        assert client.get("missing") is None


def test_a_missing_key_takes_one_request(node: Any) -> None:
    with Client() as client:
        assert client.get("missing") is None
        node.fail(404, outcome="rejected")  # has a kvorum header instead of a Consul one
        assert client.get("missing") is None
    assert paths(node) == ["/v1/kv/missing"] * 2


@pytest.mark.parametrize("times", [1, 100], ids=["node is up", "node is down"])
@pytest.mark.parametrize(
    "write",
    [
        pytest.param(lambda client: client.put("k", "v"), id="put"),
        pytest.param(lambda client: client.delete("k"), id="delete"),
        pytest.param(lambda client: client.apply("app/", {"app/k": "v"}), id="apply"),
        pytest.param(lambda client: client.restore_snapshot(io.BytesIO(b"data")), id="restore"),
    ],
)
def test_a_write_that_gets_a_404_is_sent_exactly_once(
    node: Any, other: Any, write: Callable[[Client], object], times: int
) -> None:
    """It may have been applied: if its error page is missing, nginx turns a timeout into a 404."""
    node.fail(404, PAGE, times=times)
    with (
        Client([node.address, other.address], retry_seconds=5) as client,
        pytest.raises(ClientError) as caught,
    ):
        write(client)
    assert (caught.value.status, caught.value.retryable) == (404, False)
    assert (len(node.requests), other.requests) == (1, [])


@pytest.mark.parametrize("command", ["kv export", "kv list", "kv get k", "kv delete k"])
def test_commands_fail_if_there_is_no_node(node: Any, kvorum: Any, command: str) -> None:
    node.fail(404, PAGE)
    ran = kvorum(*command.split())
    assert (ran.code, ran.out) == (1, b"")
    assert f"no node found at http://{node.address}" in ran.err


def test_a_login_fails_over_before_the_write_is_sent(node: Any, other: Any, tmp_path: Path) -> None:
    (jwt := tmp_path / "jwt").write_text("jwt")
    node.fail(404, PAGE)
    other.documents["/v1/acl/login"] = {"AccessorID": "accessor", "SecretID": "secret"}
    with Client([node.address, other.address], environ={"KVORUM_LOGIN": f"pods:{jwt}"}) as client:
        assert client.put("k", "v")
    assert paths(node) == ["/v1/acl/login", LEADER]
    assert paths(other) == ["/v1/acl/login", "/v1/kv/k"]


def test_a_watch_reconnects(node: Any) -> None:
    node.fail(404, PAGE, times=2)
    node.streams.append((b"event: heartbeat\nid: 7\ndata: {}\n\n", False))
    with Client() as client, closing(client.watch("app/", since=7).events()) as events:
        assert isinstance(next(events), Disconnected)
        assert next(events) == Heartbeat(7)


def test_a_session_has_only_ended_if_a_node_says_so(node: Any) -> None:
    """A held lock retries a renewal that raises, but is lost immediately if it returns False."""
    with Client() as client:
        session = LockSession(client._node, LockOptions("job", "", ttl=30, lock_delay=0))
        assert session.renew() is False
        node.fail(404, PAGE)
        with pytest.raises(Unreachable):
            session.renew()
