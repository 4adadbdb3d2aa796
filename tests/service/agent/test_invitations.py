"""The check of a server that wants to join with an invitation."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from service.agent.invitations import Invitations
from service.agent.members import Refused
from service.certificates.authority import CERTIFICATE, Authority
from service.certificates.invitation import invite, read
from service.ipc.membership import Add


def test_an_invitation_needs_the_id_of_the_server(tmp_path: Path) -> None:
    """A request without an id is refused. Otherwise all servers would count as the first user."""
    ticket = read(invite(Authority.create(tmp_path), "n4", tmp_path / "n4", "h")).ticket
    invitations = Invitations(Mock(), Mock(peer_tls_ca=tmp_path / CERTIFICATE), Mock())
    invitations._claim = AsyncMock(side_effect=lambda _name, server: server)
    asyncio.run(invitations.check(Add("n4", "h:1", id="a", ticket=ticket)))
    with pytest.raises(Refused):
        asyncio.run(invitations.check(Add("n4", "h:1", ticket=ticket)))
