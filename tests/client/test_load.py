"""Loading a prefix as a nested dict."""

from collections.abc import Iterator
from typing import Any

import pytest

from kvorum import Client, PermissionDenied
from kvorum.formats.values import get_flags, to_keys


@pytest.fixture
def client(node: Any) -> Iterator[Client]:
    with Client(node.address) as client:
        yield client


@pytest.mark.parametrize("prefix", ["app", "app/"])
def test_load_restores_structure_and_types(node: Any, client: Client, prefix: str) -> None:
    """Sibling prefixes and folder placeholders are left out."""
    document = {"db": {"port": 5432, "/": None}, "hosts": ["a", ""], "zip": "10115", "raw": b"\xff"}
    for key, value in to_keys(document):
        node.store(f"app/{key}", value, get_flags(value))
    for key in ("app/", "app/db/", "app-eu/password"):
        node.store(key, b"")
    assert client.load(prefix) == document
    assert len(node.requests) == 1


def test_load_tells_missing_keys_from_hidden_ones(node: Any, client: Client) -> None:
    assert client.load("app/") == {}
    node.extra["X-Consul-Results-Filtered-By-ACLs"] = "true"
    with pytest.raises(PermissionDenied):
        client.load("app/")
    node.store("app/a", b"1")
    with pytest.raises(PermissionDenied, match="pass allow_partial=True"):
        client.load("app/")
    assert client.load("app/", allow_partial=True) == {"a": 1}


def test_load_rejects_a_key_that_is_also_a_folder(node: Any, client: Client) -> None:
    node.store("app/db", b"1")
    node.store("app/db/port", b"2")
    with pytest.raises(ValueError, match=r"'db' has both a value and keys under it$"):
        client.load("app/")


def test_a_prefix_whose_last_key_expired_may_be_empty(node: Any, client: Client) -> None:
    """Live settings accept that too, since it isn't a typo."""
    keys = [{"Key": "base/a", "Value": "MQ=="}]
    node.documents["/v1/settings"] = {"Keys": keys, "Expired": ["banner/"]}
    assert client.load(["base/", "banner/"]) == {"a": 1}
