"""A connection error suggests a fix that works where the user is: in Python or in the CLI."""

import socket
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from kvorum import Client, ClientError
from kvorum.transport import endpoint


@pytest.fixture
def closed_address() -> Iterator[str]:
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


@pytest.mark.parametrize(
    ("is_default", "suggested"), [(True, "127.0.0.1:8501"), (False, "HOST:PORT")]
)
def test_the_python_client_suggests_the_quickstart_only_if_it_has_no_address(
    closed_address: str, monkeypatch: pytest.MonkeyPatch, is_default: bool, suggested: str
) -> None:
    monkeypatch.setattr(endpoint, "_DEFAULT_ADDRESS", closed_address)
    address = None if is_default else closed_address
    with Client(address, environ={}) as client, pytest.raises(ClientError) as caught:
        client.get("greeting")
    assert f'kvorum.Client("{suggested}")' in str(caught.value)
    assert "--http-addr" not in str(caught.value)


@pytest.mark.parametrize("command", ["kv get k", "kv put k v"])
def test_the_cli_suggests_an_option(
    closed_address: str, kvorum: Callable[..., Any], command: str
) -> None:
    assert "with --http-addr" in kvorum(*command.split(), "--addr", closed_address).err
