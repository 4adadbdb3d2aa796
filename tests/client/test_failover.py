"""Client failover, retries, thread safety, and fork safety."""

import io
import os
import socket
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from kvorum import AddressInvalid, Client, ClientError, IdempotencyKey
from kvorum.transport import connection
from service.errors import NodeBehind
from tests.support.closed_port import CLOSED_ADDRESS


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "_BACKOFF_SECONDS_MIN", 0)


@pytest.fixture
def dead() -> Any:
    """An address that refuses connections."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound.getsockname()[1]}"


@pytest.mark.parametrize("status", [0, 429, 500, 503])
def test_read_fails_over_and_keeps_the_working_node(
    node: Any, other: Any, dead: str, status: int
) -> None:
    """Later requests go straight to that node."""
    node.fail(status)
    other.store("k", b"v")
    with Client(f"{dead}, {node.address},{other.address}") as client:
        assert [client.get("k").value, next(client.entries()).value] == [b"v", b"v"]
        assert (len(node.requests), client.url) == (1, f"http://{other.address}")


def test_write_is_retried_with_its_idempotency_key(node: Any, other: Any) -> None:
    """Only the retry includes the index, which may be too old for a first attempt."""
    node.extra["X_Kvorum_Index"] = "7"
    with Client([node.address, other.address]) as client:
        client.put("k", b"1")
        node.fail(0)
        assert client.put("k", b"2", reason="Why")
    earlier, first, second = [*node.headers, *other.headers]
    assert earlier["Idempotency-Key"] != first["Idempotency-Key"] == second["Idempotency-Key"]
    assert (first.get("X-Kvorum-Since"), second["X-Kvorum-Since"]) == (None, "7")
    assert second["X-Change-Reason"] == "Why"


def test_idempotency_keys_are_unique_and_sort_by_creation_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Keys created in the same millisecond still differ."""
    keys = []
    for milliseconds in (15, 15, *range(16, 40), 2**44):
        monkeypatch.setattr(time, "time_ns", lambda now=milliseconds: now * 10**6)
        keys.append(IdempotencyKey.new().key)
    assert (keys[0] != keys[1], keys[1:]) == (True, sorted(keys[1:]))
    assert {uuid.UUID(key).version for key in keys} == {7}


@pytest.mark.parametrize(("livez", "repeats"), [((200, "ok"), True), ((404, ""), False)])
def test_a_write_to_a_consul_server_is_never_retried(
    node: Any, other: Any, livez: Any, repeats: bool
) -> None:
    """Consul would ignore the idempotency key."""
    node.fail(0)
    other.ready = livez
    with Client([node.address, other.address]) as client:
        try:
            outcome = client.put("k", b"v")
        except ClientError as error:
            outcome = error.outcome
    assert (outcome, bool(other.data)) == (repeats or "unknown", repeats)


@pytest.mark.parametrize("status", [403, 500])
def test_an_unknown_write_outcome_stays_unknown_if_the_retry_is_rejected(
    node: Any, other: Any, status: int
) -> None:
    """The first attempt may still have taken effect."""
    node.fail(500, "lost", "unknown")
    other.fail(status, "refused", "rejected")
    with Client([node.address, other.address]) as client, pytest.raises(ClientError) as caught:
        client.put("k", b"v")
    assert (caught.value.outcome, caught.value.retryable) == ("unknown", False)
    assert all(text in str(caught.value) for text in ("lost", "refused", "unknown"))


def test_a_write_without_an_idempotency_key_is_retried_only_if_rejected(
    node: Any, other: Any
) -> None:
    """A snapshot upload is never retried because its stream is partly consumed."""
    with Client([node.address, other.address]) as client:
        node.fail(503, "lost", "unknown")
        with pytest.raises(ClientError, match="unknown"):
            client.remove_member("n3")
        node.fail(503, "no leader", "rejected")
        with pytest.raises(ClientError):
            client.restore_snapshot(io.BytesIO(b""))
        assert not other.requests
    with Client([node.address, other.address]) as client:
        assert client.remove_member("n3") == other.members


@pytest.mark.parametrize(
    ("text", "attempts"),
    [("No cluster leader", 4), (str(NodeBehind("busy")), 4), ("Invalid policy", 1)],
)
def test_only_temporary_errors_are_retried(node: Any, text: str, attempts: int) -> None:
    """Every case uses status 500."""
    node.fail(500, text, "rejected", times=3)
    with Client(retry_seconds=600) as client:
        try:
            client.put("k", b"v")
        except ClientError:
            assert not node.data
    assert len(node.requests) == attempts


def test_the_error_lists_every_address_if_no_node_is_reachable(dead: str) -> None:
    """The client does not wait for a node to start."""
    with (
        Client([dead, CLOSED_ADDRESS], retry_seconds=1e6) as client,
        pytest.raises(ClientError, match=f"{dead} can't.*{CLOSED_ADDRESS} can't") as caught,
    ):
        client.put("k", b"v")
    assert caught.value.retryable


@pytest.mark.parametrize("addresses", ["https://a:1,b:2", "a:1,,b:2", "u:secret,x@a:1"])
def test_invalid_address_list_is_refused(addresses: str) -> None:
    """A failover must never send the token without TLS."""
    with pytest.raises(AddressInvalid) as caught:
        Client(addresses, environ={})
    assert "secret" not in str(caught.value)


@pytest.mark.gate
def test_threads_share_a_client(node: Any) -> None:
    """Each thread gets its own responses and last-response metadata."""
    with Client() as client, ThreadPoolExecutor(8) as pool:

        def work(number: int) -> int:
            client.put(f"k{number}", str(number))
            return int(client.get(f"k{number}").value)

        node.extra = {"X_Consul_Results_Filtered_By_ACLs": "true"}
        client.keys()
        node.extra = {}
        assert list(pool.map(work, range(40))) == list(range(40))
        assert client.filtered


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_opens_its_own_connection(node: Any) -> None:
    """The child neither uses nor closes the connection of its parent."""
    with Client() as client:
        client.put("parent", b"1")
        if (child := os.fork()) == 0:
            try:
                client.put("child", b"1")
                client.close()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        assert client.keys() == ["child", "parent"]
    assert node.ports[0] == node.ports[2] != node.ports[1]


def test_the_client_fails_over_from_a_frozen_node_before_the_request_timeout(
    other: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The frozen node still accepts connections."""
    monkeypatch.setattr(connection, "FAILOVER_SECONDS", 0.05)
    other.store("k", b"v")
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        addresses = [f"127.0.0.1:{frozen.getsockname()[1]}", other.address]
        with Client(addresses, timeout_seconds=3_600) as client:
            assert client.get("k").value == b"v"
