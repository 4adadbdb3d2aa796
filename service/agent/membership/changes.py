"""Handles requests to list or change the members of the cluster. Any node accepts these requests,
and the leader carries them out.

A request comes from a web worker, from another node that forwards it, or from a server that wants
to join. The leader first confirms with a quorum that it still leads. Before the leader adds a
server, it asks the server for the server's id. The leader responds when the change is committed. If
it is unknown whether a change has happened, the change is not repeated, and the response reports an
unknown outcome.
"""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any

import msgspec

from kvorum.errors import REJECTED, UNKNOWN
from raft.core.membership import AddLearner, AddVoter, Change, Demote, Remove
from raft.core.model import Member, NodeId
from raft.core.status import Status
from raft.errors import (
    ChangePending,
    InsideJointChange,
    LearnerBehind,
    NodeStopped,
    NotLeader,
    Outcome,
    OutcomeUnknown,
    RaftError,
    Rejected,
)
from raft.runtime.server import RaftServer
from raft.transport.http_answer import PLAIN, Origin
from raft.transport.security import Credential
from service.agent.membership.bootstrap import Call, Hello, ask_hello
from service.agent.membership.members import (
    Refused,
    addition,
    check_empty,
    document,
    find,
    for_stranger,
    predecessors,
    suffrage,
)
from service.agent.shared_response import SharedReply
from service.domain.levels import FIRST
from service.errors import FormationFailed, StateUnreadable
from service.ipc import membership as ask
from service.ipc.membership import Reply, problem

PATH = "/kvorum/v1/members"
PATIENCE_SECONDS = 7.0
"""Seconds that a request waits for a leader, and that a change waits until earlier changes are
complete.
"""
FORWARD_SECONDS = 12.0
PAUSE_SECONDS = 0.05


class Admission:
    """Decides which servers may join, and records their keys. This base class accepts every server;
    :class:`service.agent.membership.invitations.Invitations` has the rules.
    """

    def describe(self) -> dict[str, Any]:
        """The additional fields of a list of members for another member."""
        return {}

    async def meet(self, call: Call, address: str) -> tuple[Hello, Credential | None]:
        """Like :func:`ask_hello`, but also return the server's credential; None without TLS."""
        return await ask_hello(call, address), None

    async def check(self, _wanted: ask.Add, _peer: Credential) -> None:
        """Check whether a stranger may add itself, and raise :class:`Refused` if it may not."""

    async def admit(self, member: Member, peer: Credential, ticket: str, *, is_new: bool) -> str:  # noqa: ARG002 - for subclasses
        """Accept the key of a server from now on. The leader calls this before it adds the server.

        :param is_new: whether the server takes its name from another machine.
        :returns: a warning if the key of that machine may still count.
        """
        return ""

    async def revoke(self, _member: Member) -> str:
        """Refuse the key of a member as soon as it has left. The leader calls this before the
        change, so that there is no moment without protection.

        :returns: a sentence that tells the operator whether the key is revoked.
        """
        return ""


class Envelope(msgspec.Struct, frozen=True):
    """A request between nodes.

    :param operation: the result of :func:`service.ipc.membership.encode`.
    :param forwarded: whether another node has forwarded this request. No request is forwarded
        twice.
    :param applicant: in a forwarded request, the credential of the server that asks to join; None
        if an operator has made the request.
    """

    operation: msgspec.Raw
    forwarded: bool = False
    applicant: Credential | None = None


class Membership:
    """Runs on each node, and handles requests to list or change the members.

    :param call: a function that sends one request to a peer. The function takes the peer's address,
        the path, the body and the timeout in seconds. It returns the status and the body of the
        response, and raises OSError if there is no response.
    :param election_ticks: a member that has sent no message for this number of ticks does not count
        as alive.
    :param tick_ms: the length of a Raft tick, in milliseconds.
    :ivar health: a function that returns the health of the servers. It is called only while this
        node leads.
    :ivar required_level: a function that returns the feature level that a new server must support.
    :ivar admission: decides which servers may join.
    """

    def __init__(
        self, cluster_id: str, server: RaftServer, call: Call, election_ticks: int, tick_ms: int
    ) -> None:
        self._cluster_id = cluster_id
        self._server = server
        self._call = call
        self._election_ticks = election_ticks
        self._tick_ms = tick_ms
        self.health: Callable[[], dict[str, Any]] = dict
        self.required_level: Callable[[], int] = lambda: FIRST
        self.admission = Admission()
        self._for_strangers = SharedReply(lambda: self.answer(ask.encode(ask.Members())))

    async def answer_peer(self, body: bytes, origin: Origin = PLAIN) -> tuple[int, bytes]:
        """Handle a request from another node, or from a server that wants to join. A server that is
        not a member can only list the members, and add itself under the name in its certificate.
        """
        try:
            envelope = msgspec.json.decode(body, type=Envelope)
            operation = ask.decode(bytes(envelope.operation))
        except (ValueError, RecursionError) as error:
            status, answer = problem(ask.MALFORMED, str(error))
            return status, ask.encode(answer)
        applicant = envelope.applicant if origin.names else None
        if isinstance(operation, ask.Add) and origin.credential and not envelope.forwarded:
            applicant = origin.credential
        try:
            if origin.is_stranger and origin.credential:
                applicant = origin.credential
                await self._check_stranger(operation, applicant)
        except Refused as refused:
            status, answer = refused.reply
        except NodeStopped as error:
            status, answer = problem(ask.NO_LEADER, str(error))
        else:
            asked, forwarded = bytes(envelope.operation), envelope.forwarded
            if origin.is_stranger and operation == ask.Members():
                status, answer = await self._for_strangers.get()
            else:
                status, answer = await self.answer(asked, forwarded=forwarded, applicant=applicant)
        if status == 200 and origin.is_stranger:
            answer = for_stranger(answer)
        elif status == 200 and operation == ask.Members(stale=True):
            answer |= self.admission.describe()
        return status, ask.encode(answer)

    async def _check_stranger(self, operation: ask.Operation, peer: Credential) -> None:
        """Check whether a node that is not a member may request an operation.

        :raises Refused: when it may not.
        """
        if isinstance(operation, ask.Members):
            return
        if (
            isinstance(operation, ask.Add)
            and operation.name in peer.names
            and operation.replaces in {"", operation.name}
        ):
            await self.admission.check(operation, peer)
            return
        raise Refused(
            ask.WRONG_CERTIFICATE,
            f"{', '.join(peer.names)} is not a member, and can only add itself",
        )

    async def answer(
        self, body: bytes, *, forwarded: bool = False, applicant: Credential | None = None
    ) -> Reply:
        """Carry out a request if this node leads. Otherwise forward the request to the leader.

        :param forwarded: see :class:`Envelope`, also for ``applicant``.
        """
        try:
            operation = ask.decode(body)
        except (ValueError, RecursionError) as error:
            return problem(ask.MALFORMED, str(error))
        if isinstance(operation, ask.Members) and operation.stale:
            return 200, document(self._server.status(), self._cluster_id, self._tick_ms)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + PATIENCE_SECONDS
        while True:
            reply = (
                await self._lead(operation, applicant)
                if self._server.leads
                else await self._pass_on(
                    operation, Envelope(msgspec.Raw(body), forwarded, applicant)
                )
            )
            if ask.kind_of(reply[1]) != ask.NO_LEADER or forwarded or loop.time() >= deadline:
                return reply
            await asyncio.sleep(PAUSE_SECONDS)

    async def _pass_on(self, operation: ask.Operation, received: Envelope) -> Reply:
        """Forward the request to the leader. If the leader does not respond to a requested change,
        the outcome is reported as unknown, because the leader may have made the change. The change
        is reported as rejected only if the leader refused the connection.
        """
        if self._server.leader is None:  # also true for a stopped server, which has no status
            return problem(ask.NO_LEADER, "no leader is known")
        leader = next(
            (
                member
                for member in self._server.status().configuration.members
                if member.id == self._server.leader
            ),
            None,
        )
        if leader is None or received.forwarded:
            return problem(ask.NO_LEADER, "no leader is known")
        envelope = msgspec.json.encode(msgspec.structs.replace(received, forwarded=True))
        try:
            status, data = await self._call(leader.address, PATH, envelope, FORWARD_SECONDS)
            return status, msgspec.json.decode(data, type=dict[str, Any])
        except (OSError, ValueError, RecursionError) as error:
            detail = f"the leader {leader.name} at {leader.address} did not answer: {error}"
            certain = isinstance(error, ConnectionRefusedError) or isinstance(
                operation, ask.Members | ask.Health
            )
            return (
                problem(ask.NO_LEADER, detail)
                if certain
                else problem(ask.OUTCOME_UNKNOWN, detail, UNKNOWN)
            )

    async def _lead(self, operation: ask.Operation, applicant: Credential | None) -> Reply:
        try:
            await self._server.barrier(within=PATIENCE_SECONDS)
        except RaftError as error:
            return problem(ask.NO_LEADER, str(error))
        if isinstance(operation, ask.Health):
            return 200, self.health()
        try:
            changed, notice = await self._execute(operation, applicant)
        except Refused as refused:
            return refused.reply
        except (NotLeader, StateUnreadable) as error:
            return problem(ask.NO_LEADER, str(error))
        except RaftError as error:
            unknown = error.outcome is Outcome.UNKNOWN
            return problem(
                ask.OUTCOME_UNKNOWN if unknown else ask.REFUSED,
                str(error),
                UNKNOWN if unknown else REJECTED,
            )
        more = {name: text for name, text in (("id", changed), ("notice", notice)) if text}
        return 200, document(self._server.status(), self._cluster_id, self._tick_ms) | more

    async def _execute(
        self, operation: ask.Operation, applicant: Credential | None
    ) -> tuple[NodeId, str]:
        """Carry out an operation on the leader.

        :returns: the id of the changed member or of the new leader, and the result of
            :meth:`Admission.revoke`. Each is empty if there is none.
        """
        match operation:
            case ask.Add():
                return await self._add(operation, applicant)
            case ask.Promote(name):
                return await self._change(name, AddVoter), ""
            case ask.Demote(name):
                await self._step_aside(name)
                return await self._change(name, lambda member: Demote(member.id)), ""
            case ask.Remove(name):
                await self._step_aside(name)
                notice = await self.admission.revoke(
                    find(self._server.status().configuration, name)
                )
                return await self._change(name, lambda member: Remove(member.id)), notice
            case ask.Transfer(name):
                return await self._transfer(name), ""
            case _:
                return "", ""

    async def _change(self, name: str, make: Callable[[Member], Change]) -> NodeId:
        member = find(self._server.status().configuration, name)
        await self._submit(lambda _: make(member))
        return member.id

    async def _step_aside(self, name: str) -> None:
        """If a change would take away this node's vote, first transfer leadership to another voter.
        The cluster then needs no election.

        If no other voter becomes the leader, this node makes the change itself and leads until the
        change is committed.

        :raises NotLeader: when another node leads now. The new leader must make the change.
        """
        own = self._server.node_id
        if find(self._server.status().configuration, name).id != own:
            return
        for successor in self._live_successors():
            with contextlib.suppress(Rejected, OutcomeUnknown):
                await self._server.transfer(successor)
            if not self._server.leads:
                raise NotLeader(self._server.leader)

    async def _add(self, wanted: ask.Add, applicant: Credential | None) -> tuple[NodeId, str]:
        """Add the server at an address, unless this server is already a member. If the new server
        will replace this node, transfer leadership first.
        """
        hello, peer = await self._ask_server(wanted, applicant)
        member = Member(hello.incarnation, wanted.name, wanted.address)
        present = self._server.status().configuration
        if member.id in present:
            return member.id, ""
        check_empty(hello, wanted, self._cluster_id, present)
        replaced = predecessors(present, wanted)
        for old in replaced:
            if old.name == wanted.name:
                await self._check_gone(old, wanted)

        def admit(status: Status) -> Change:
            """Build the change right before it is appended, because the cluster's feature level may
            have risen since the server reported its own level.
            """
            if hello.level < (required := self.required_level()):
                detail = (
                    f"{wanted.name} at {wanted.address} knows feature level {hello.level}, the"
                    f" cluster uses level {required}: upgrade {wanted.name} first"
                )
                raise Refused(ask.SERVER_TOO_OLD, detail)
            return addition(status.configuration, member, wanted)

        # Check the change first, so that a change that will be rejected does not cause a transfer
        # of leadership.
        change = admit(self._server.status())
        if isinstance(change, AddLearner) and change.replaces:
            await self._step_aside(change.replaces)
        notices = []
        if peer is not None:
            # A node that returns by itself at its old address is being repaired.
            same_name = [old for old in replaced if old.name == member.name]
            is_new = any(applicant is None or old.address != member.address for old in same_name)
            notices.append(await self.admission.admit(member, peer, wanted.ticket, is_new=is_new))
        notices += [await self.admission.revoke(old) for old in replaced if old.name != member.name]
        await self._submit(admit)
        return member.id, "; ".join(dict.fromkeys(filter(None, notices)))

    async def _transfer(self, name: str) -> NodeId:
        """Transfer leadership to another voter.

        :returns: the id of the new leader. This is the chosen voter, unless another node has won an
            election in the meantime.
        :raises OutcomeUnknown: when the voter has not taken over in time; the error message names
            the current leader.
        """
        target = self._successor(name)
        try:
            return await self._server.transfer(target.id)
        except OutcomeUnknown as error:
            raise OutcomeUnknown(
                f"{target.name} did not become the leader in time, but may still do so;"
                f" {self._who_leads()}"
            ) from error

    def _successor(self, name: str) -> Member:
        """Choose the next leader: the voter with the given name or id. If ``name`` is empty, choose
        the most suitable voter that has recently sent a message.
        """
        status = self._server.status()
        configuration, own = status.configuration, status.node_id
        peers = {peer.peer: peer for peer in status.peers}
        if not name:
            up = self._live_successors()
            if not up:
                raise Refused(
                    ask.MEMBER_SILENT,
                    "no other voter can become the leader, because none has sent a message within"
                    " the election timeout",
                )
            return find(configuration, up[0])
        member = find(configuration, name)
        if member.id == own:
            raise Refused(ask.LEADS_ALREADY, f"{member.name} ({member.id}) is the leader already")
        if member.id not in configuration.voter_ids:
            raise Refused(
                ask.REFUSED,
                f"{member.name} is a member without a vote ({suffrage(configuration, member)}):"
                " only voters can become the leader",
            )
        ticks = peers[member.id].contact_ticks
        if ticks >= self._election_ticks:
            raise Refused(
                ask.MEMBER_SILENT,
                f"{member.name} at {member.address} has been silent for {ticks * self._tick_ms} ms"
                " and can't become the leader",
            )
        return member

    def _live_successors(self) -> list[NodeId]:
        """The voters that could take over leadership and have sent a message within the last
        election timeout. The most suitable voter comes first.
        """
        return [
            peer.peer
            for peer in self._server.successors()
            if peer.contact_ticks < self._election_ticks
        ]

    def _who_leads(self) -> str:
        status = self._server.status()
        leader = next(
            (member.name for member in status.configuration.members if member.id == status.leader),
            None,
        )
        if self._server.leads:
            return f"{leader} is still the leader, in term {status.term}"
        return (
            f"{leader} leads now, in term {status.term}"
            if leader
            else f"no leader is known in term {status.term}"
        )

    async def _submit(self, make: Callable[[Status], Change]) -> None:
        """Wait until earlier configuration changes are complete, and then commit a new change."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + PATIENCE_SECONDS
        while True:
            try:
                await self._server.change(make(self._server.status()))
            except (ChangePending, InsideJointChange):
                if loop.time() >= deadline:
                    raise
                await asyncio.sleep(PAUSE_SECONDS)
            except LearnerBehind as error:
                raise Refused(
                    ask.REFUSED, f"{error}; try again when the learner is up to date"
                ) from error
            else:
                return

    async def _ask_server(
        self, wanted: ask.Add, applicant: Credential | None
    ) -> tuple[Hello, Credential | None]:
        try:
            hello, peer = await self.admission.meet(self._call, wanted.address)
        except (OSError, FormationFailed) as error:
            raise Refused(
                ask.UNREACHABLE, f"{wanted.address} does not identify itself: {error}"
            ) from error
        if hello.name != wanted.name or wanted.id not in {"", hello.incarnation}:
            meant = f"{wanted.name} ({wanted.id})" if wanted.id else wanted.name
            raise Refused(
                ask.REFUSED,
                f"{wanted.address} was expected to be {meant}, but is {hello.name}"
                f" ({hello.incarnation})",
            )
        if applicant and peer and applicant.certificate != peer.certificate:
            detail = f"the server at {wanted.address} has another certificate than the request"
            raise Refused(ask.REFUSED, detail)
        return hello, applicant or peer

    async def _check_gone(self, old: Member, wanted: ask.Add) -> None:
        """Reject a new server if an existing member with the same name is still alive."""
        if old.address != wanted.address:
            found: Hello | None = None
            with contextlib.suppress(OSError, FormationFailed):
                found = await ask_hello(self._call, old.address)
            if found is not None and found.incarnation == old.id:
                raise Refused(
                    ask.SECOND_NODE,
                    f"{old.name} already runs at {old.address}; the server at {wanted.address}"
                    " needs another name",
                )
        status = self._server.status()
        ticks = next(
            (peer.contact_ticks for peer in status.peers if peer.peer == old.id),
            0 if old.id == status.node_id else self._election_ticks,
        )
        if ticks < self._election_ticks:
            detail = (
                f"{old.name} sent a message {ticks * self._tick_ms} ms ago as {old.id} at"
                f" {old.address}; it can be replaced when it is silent"
            )
            raise Refused(ask.MEMBER_ALIVE, detail)
