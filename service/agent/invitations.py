"""Decides whether a server that is not a member may join the cluster.

If access control is on, a new member needs an invitation, because it can read all data. The nodes
remember who has used an invitation, so that each can be used only once.
"""

from functools import partial
from pathlib import Path

from raft.errors import RaftError
from raft.runtime.server import RaftServer
from service.agent.acl_switch import AclSwitch
from service.agent.members import Refused
from service.certificates.invitation import InvitationInvalid, verify
from service.domain.commands import KeepNote, encode
from service.errors import StateUnreadable
from service.ipc import membership as ask
from service.ipc.membership import Add
from service.settings import Settings
from service.store import note_rows
from service.store.reader import Reader


class Invitations:
    """See the module's docstring.

    :param acl: knows whether access control is on.
    """

    def __init__(self, server: RaftServer, settings: Settings, acl: AclSwitch) -> None:
        self._server = server
        self._authorities = settings.peer_tls_ca
        self._acl = acl
        self._data_dir = settings.data_dir

    async def check(self, wanted: Add) -> None:
        """Check whether a server may join. The certificate of the server has already been checked.

        :raises Refused: when the server may not join.
        """
        if not wanted.ticket:
            if self._acl.enabled:
                raise Refused(
                    ask.WRONG_CERTIFICATE,
                    f"{wanted.name} needs an invitation; to create one, run 'kvorum member invite"
                    f" {wanted.name}' where the authority's key is",
                )
            return
        if not wanted.id:  # an empty id matches every server, so the invitation could be reused
            detail = "a request with an invitation must contain the id of the server"
            raise Refused(ask.INVITATION_REFUSED, detail)
        try:
            ticket = verify(wanted.ticket, wanted.name, _read(self._authorities))
            user = await self._claim(note_rows.INVITATION + ticket.id, wanted.id)
        except InvitationInvalid as error:
            raise Refused(ask.INVITATION_REFUSED, str(error)) from error
        except (RaftError, StateUnreadable, OSError) as error:
            detail = f"the invitation can't be checked at the moment: {error}"
            raise Refused(ask.NO_LEADER, detail) from error
        if user != wanted.id:
            detail = "the invitation was already used by another server"
            raise Refused(ask.INVITATION_REFUSED, detail)

    async def _claim(self, name: str, server: str) -> str:
        """Store that a server has used an invitation, unless another server has used it before.

        :returns: the id of the server that has used the invitation first.
        """
        await self._server.barrier()
        if (user := self._user(name)) is not None:
            return user
        await self._server.propose([encode(KeepNote(name, server.encode()))])
        await self._server.barrier()
        return self._user(name) or ""

    def _user(self, name: str) -> str | None:
        state = Reader(self._data_dir)
        try:
            found, _ = state.tables(partial(note_rows.find, name))
        finally:
            state.close()
        return None if found is None else found.decode()


def _read(path: Path) -> bytes:
    return path.read_bytes()
