"""The client's requests, configuration, and error outcomes."""

import socket
import traceback
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from kvorum import AddressInvalid, Client, ClientError, Entry, IdempotencyKey
from kvorum.transport.endpoint import base_url
from tests.support.closed_port import CLOSED_ADDRESS

HARD_KEYS = [
    "a b",
    "ä/ö",
    "a/",
    "a?b=c#d",
    "100%",
    "%2F",
    "a+b",
    "dir/.hidden/...",
    "😀",
    "\udcff",
]


@pytest.mark.parametrize("key", HARD_KEYS)
def test_key_reaches_the_server_unchanged(node: Any, key: str) -> None:
    """No character is normalized, decoded twice, or dropped."""
    with Client() as client:
        assert client.put(key, b"value", flags=7)
        assert list(node.data) == [key.encode("utf-8", "surrogateescape")]
        if key != "\udcff":
            assert client.get(key) == Entry(key, b"value", 7, node.index, node.index)
        assert client.delete(key)
    assert not node.data


def test_consistency_and_conditions_are_sent(node: Any) -> None:
    """Valueless query flags stay valueless, and conditional writes return whether they applied."""
    with Client() as client:
        client.get("k", "stale")
        client.keys("p", "consistent")
        assert client.put("k", b"1", cas=0)
        assert not client.put("k", b"2", cas=0)
        assert not client.delete("k", cas=1)
        with pytest.raises(ValueError, match="consistency is 'eventual'"):
            client.get("k", "eventual")
    assert [path for _method, path in node.requests[:3]] == [
        "/v1/kv/k?stale",
        "/v1/kv/p?keys&exact-keys&consistent",
        "/v1/kv/k?cas=0",
    ]


def test_a_listing_is_decoded_as_it_arrives(node: Any) -> None:
    """A multi-chunk listing yields its first entry before the last one is decoded."""
    for number in range(50):
        node.store(f"k{number:03}", bytes([number]) * 9_000)
    with Client() as client:
        entries = client.entries("k")
        assert next(entries).key == "k000"
        assert [entry.value[0] for entry in entries] == list(range(1, 50))


@pytest.mark.parametrize(
    ("status", "told", "outcome"),
    [
        (400, "", "rejected"),
        (403, "", "rejected"),
        (413, "", "rejected"),
        (500, "rejected", "rejected"),
        (500, "unknown", "unknown"),
        (500, "", "unknown"),
    ],
)
def test_the_error_of_a_failed_write_says_if_its_outcome_is_rejected_or_unknown(
    node: Any, status: int, told: str, outcome: str
) -> None:
    """The outcome header takes precedence. Without it, 4xx is rejected and 5xx is unknown."""
    node.fail(status, "No cluster leader", told)
    with Client() as client, pytest.raises(ClientError, match="No cluster leader") as caught:
        client.put("k", b"v")
    assert (caught.value.outcome, caught.value.status) == (outcome, status)


def test_a_write_has_an_unknown_outcome_if_the_connection_is_lost(node: Any) -> None:
    """The write may have been applied, so it isn't resent. A failed read has no effect."""
    node.fail(0)
    with Client() as client:
        with pytest.raises(ClientError, match="was dropped") as caught:
            client.put("k", b"v")
        assert caught.value.outcome == "unknown"
        assert len(node.requests) == 1
        with pytest.raises(ClientError) as caught:
            client.get("k")
        assert caught.value.outcome == "rejected"


def test_a_write_has_an_unknown_outcome_if_the_node_never_responds() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        Client(
            f"127.0.0.1:{silent.getsockname()[1]}", timeout_seconds=0.2, retry_seconds=0
        ) as client,
    ):
        with pytest.raises(ClientError, match=r"did not respond within 0\.2s") as caught:
            client.put("k", b"v")
        assert caught.value.outcome == "unknown"


@pytest.mark.parametrize(
    "body", [b"{", b"[{}]", b'{"a": 1}', b'[{"Key": "a", "Value": "*"}]', b'"text"', b"[1]", b"["]
)
def test_malformed_response_raises_client_error(node: Any, body: bytes) -> None:
    node.fail(200, body.decode())
    with Client() as client:
        with pytest.raises(ClientError):
            client.get("k")
        with pytest.raises(ClientError):
            list(client.entries("k"))
        with pytest.raises(ClientError) as caught:
            client.put("k", b"v")
        assert caught.value.outcome == "unknown"


def test_node_address_and_token_are_read_from_environment_variables(
    node: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """KVORUM_HTTP_ADDR overrides CONSUL_HTTP_ADDR, and proxy variables are ignored."""
    monkeypatch.setenv("CONSUL_HTTP_ADDR", CLOSED_ADDRESS)
    monkeypatch.setenv("HTTP_PROXY", f"http://{CLOSED_ADDRESS}")
    monkeypatch.setenv("CONSUL_HTTP_TOKEN", "the-token")
    with Client() as client:
        client.get("k")
    assert node.headers[0]["X-Consul-Token"] == "the-token"
    monkeypatch.delenv("KVORUM_HTTP_ADDR")
    monkeypatch.setenv("CONSUL_HTTP_ADDR", f"http://{node.address}/")
    with Client() as client:
        assert client.get("k") is None


def test_a_token_file_can_be_named_by_a_flag(
    node: Any, kvorum: Any, tmp_path: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """--token-file overrides both token file variables and can't be combined with --token."""
    for name in ("flag", "variable"):
        (tmp_path / name).write_text(f"from-{name}\n")
    monkeypatch.setenv("KVORUM_HTTP_TOKEN_FILE", str(tmp_path / "variable"))
    assert kvorum("kv", "put", "k", "v").code == 0
    assert kvorum("kv", "put", "k", "v", "--token-file", str(tmp_path / "flag")).code == 0
    assert [headers["X-Consul-Token"] for headers in node.headers] == ["from-variable", "from-flag"]
    assert (
        kvorum("kv", "put", "k", "v", "--token-file", str(tmp_path / "flag"), "--token", "t").code
        == 2
    )


@pytest.mark.parametrize(
    ("address", "url", "with_tls"),
    [
        ("h", "http://h:80", "https://h:443"),
        ("http://h", "http://h:80", "https://h:443"),
        ("https://h", "https://h:443", "https://h:443"),
        ("h:1", "http://h:1", "https://h:1"),
        ("https://h:2/", "https://h:2", "https://h:2"),
        ("[::1]:3", "http://[::1]:3", "https://[::1]:3"),
    ],
)
def test_address_may_omit_scheme_and_port(address: str, url: str, with_tls: str) -> None:
    """As in Consul's client, the port defaults to the scheme's."""
    assert base_url(address) == url
    assert base_url(address, tls=True) == with_tls


def test_the_local_node_is_the_default() -> None:
    """The default is the local API port, with or without TLS."""
    with Client(environ={}) as client:
        assert client.url == "http://127.0.0.1:8500"
    with Client(environ={"CONSUL_HTTP_SSL": "true"}) as client:
        assert client.url == "https://127.0.0.1:8500"


@pytest.mark.parametrize(
    "address", ["ftp://h", "h:99999", "h:x", "http://h:1/path", "unix:///run/x", "h h"]
)
def test_the_error_for_an_invalid_address_quotes_the_address(address: str) -> None:
    with pytest.raises(AddressInvalid, match=r"the address .* ") as caught:
        base_url(address)
    assert repr(address) in str(caught.value)
    assert caught.value.exit_code == 2


@pytest.mark.parametrize("address", ["http://127.0.0.1:8501/v1", "host/v1/", "[::1]:8501/v1"])
def test_address_with_a_path_is_explained(address: str) -> None:
    with pytest.raises(AddressInvalid, match="includes the path '/v1'"):
        Client(address, environ={})


def test_port_passed_as_the_token_is_rejected_immediately() -> None:
    with pytest.raises(AddressInvalid, match="not int; to set a port"):
        Client("127.0.0.1", 8501, environ={})


def test_an_error_shows_no_password() -> None:
    """An address with user info is rejected without echoing it."""
    with pytest.raises(AddressInvalid, match="contains a user") as caught:
        base_url("https://user:secret@h:1")
    assert "secret" not in str(caught.value)


def test_writes_send_their_idempotency_key(node: Any) -> None:
    """Puts and deletes send the caller's key and its starting index.

    Otherwise, the client only sends a generated key. Invalid keys are never sent.
    """
    with Client() as client:
        client.put("k", b"1", idempotency_key=IdempotencyKey("one"))
        client.delete("k", idempotency_key=IdempotencyKey("two", 42))
        client.delete_tree("k", idempotency_key=IdempotencyKey("three"))
        client.put("k", b"1")
        for wrong in ("", "\n", "ä", "x" * 256):
            with pytest.raises(ClientError, match="not a valid Idempotency-Key") as caught:
                client.put("k", b"1", idempotency_key=IdempotencyKey(wrong))
            assert caught.value.outcome == "rejected"
    sent = [
        (headers.get("Idempotency-Key"), headers.get("X-Kvorum-Since")) for headers in node.headers
    ]
    assert sent == [("one", None), ("two", "42"), ("three", None), (sent[3][0] or "a key", None)]


def test_the_client_remembers_the_highest_index_of_all_responses(node: Any) -> None:
    """Responses without an index, such as Consul's, leave it unchanged."""
    with Client() as client:
        client.put("k", b"1")
        assert client.index == 0
        for told, known in (("12", 12), ("9", 12), ("x", 12), ("13", 13)):
            node.extra = {"X_Kvorum_Index": told}
            client.put("k", b"1")
            assert client.index == known


@pytest.mark.parametrize("key", ["plain", "a//b"])
def test_a_redirected_write_has_an_unknown_outcome_and_is_not_retryable(
    node: Any, key: str
) -> None:
    node.fail(301)
    with Client() as client:
        for write in (lambda: client.put(key, b""), lambda: client.put_all([(key, b"", 0)])):
            with pytest.raises(ClientError) as caught:
                write()
            assert (caught.value.outcome, caught.value.retryable) == ("unknown", False)


def test_read_only_transaction_is_reported_as_rejected_if_the_connection_breaks(node: Any) -> None:
    """It can't have had any effect, even though the request is a PUT."""
    node.fail(0)
    with Client() as client, pytest.raises(ClientError) as caught:
        client.get("/a", "stale")
    assert (caught.value.outcome, node.requests) == ("rejected", [("PUT", "/v1/txn?stale")])


def test_a_forbidden_key_is_not_reported_as_missing(node: Any) -> None:
    """The client raises an error if access control removes the key from a transaction's result."""
    node.fail(200, '{"Results":[],"Errors":null}')
    with Client() as client, pytest.raises(ClientError, match="Permission denied"):
        client.get("/a")


@pytest.mark.parametrize("key", ["/\udcff", "\ud800"])
def test_key_that_no_request_can_carry_is_refused(node: Any, key: str) -> None:
    """Otherwise, the node would write a different key."""
    with Client() as client, pytest.raises(ClientError, match="the key"):
        client.put(key, b"")
    assert node.requests == []


@pytest.mark.parametrize(
    ("ttl", "sent"), [(30, "30s"), (1.5, "1.5s"), (timedelta(hours=1), "3600.0s"), ("7d", "7d")]
)
def test_put_sends_the_ttl_and_returns_the_deadline(node: Any, ttl: Any, sent: str) -> None:
    node.extra["X_Kvorum_Expires"] = "2030-01-02T03:04:05.678Z"
    deadline = datetime(2030, 1, 2, 3, 4, 5, 678_000, UTC)
    with Client() as client:
        assert client.put("k", b"v", ttl=ttl)
        assert (node.requests, client.expires) == ([("PUT", f"/v1/kv/k?ttl={sent}")], deadline)
        assert client.get("k") == Entry("k", b"v", 0, node.index, node.index, 0, deadline)


def test_put_raises_if_its_ttl_cannot_be_applied(node: Any) -> None:
    """A server without TTL support writes the key anyway. Transactions don't support TTLs."""
    with Client() as client:
        with pytest.raises(ClientError, match="can't have a TTL"):
            client.put("a//b", b"v", ttl=5)
        assert not node.requests
        with pytest.raises(ClientError, match="without a TTL") as caught:
            client.put("k", b"v", ttl=5)
        assert not caught.value.retryable
        assert not client.put("k", b"v", cas=0, ttl=5)


def test_token_is_read_from_a_file(
    node: Any, tmp_path: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An error names the variable, but not its value, which may be the token itself."""
    (tmp_path / "token").write_text("from-file\n")
    monkeypatch.setenv("CONSUL_HTTP_TOKEN_FILE", str(tmp_path / "token"))
    with Client() as client:
        client.get("k")
    assert node.headers[0]["X-Consul-Token"] == "from-file"
    monkeypatch.setenv("CONSUL_HTTP_TOKEN_FILE", "hunter2")
    with pytest.raises(AddressInvalid, match="CONSUL_HTTP_TOKEN_FILE can't be read") as caught:
        Client()
    assert "hunter2" not in "".join(traceback.format_exception(caught.value))
    with pytest.raises(AddressInvalid, match="invalid in an HTTP header"):
        Client(token="a\nb")
