"""A node reaches a member through a host name that also resolves to the node itself."""

import asyncio

import pytest

from raft.transport.resolver import Resolver
from service.agent.membership.shared_names import call_any

STATUSES = {"joining:1": 404, "repairing:1": 503, "member:1": 200, "refusing:1": 409}


async def resolve(_: Resolver, host: str, port: int) -> list[tuple[str, int]]:
    """Resolve ``a.b`` to both host ``a`` and host ``b``."""
    return [(label, port) for label in host.split(".")]


async def call(address: str, _path: str, _body: bytes, _seconds: float) -> tuple[int, bytes]:
    """Respond with the status of the node at an address."""
    if address not in STATUSES:
        raise ConnectionRefusedError(address)
    return STATUSES[address], b""


def test_all_addresses_of_a_host_name_are_tried(monkeypatch: pytest.MonkeyPatch) -> None:
    """A member's response wins, and any response is preferred to a connection error."""
    monkeypatch.setattr(Resolver, "resolve", resolve)

    def status(name: str) -> int:
        return asyncio.run(call_any(call, f"{name}:1", "/", b"", 60, resolver=Resolver()))[0]

    assert status("joining.dead.repairing.member") == 200
    assert status("refusing.member") == 409
    assert status("repairing.dead") == 503
    with pytest.raises(ConnectionRefusedError):
        status("dead.gone")
