"""Routes membership requests to the leader (:mod:`service.agent.membership.changes`).

Any node accepts requests from web workers, peers, and joining servers. The leader confirms its
leadership with a quorum, executes the change, and responds once it's committed. A change with an
unknown outcome is reported as such and never retried.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import msgspec

from kvorum.errors import REJECTED, UNKNOWN
from raft.errors import (
    ApplyTimeout,
    NodeStopped,
    NotLeader,
    Outcome,
    RaftError,
)
from raft.runtime.server import RaftServer
from raft.transport.http_response import PLAIN, Origin
from raft.transport.security import Credential
from service.agent.membership.changes import MemberChanges
from service.agent.membership.members import (
    PATH,
    Envelope,
    MemberRequestRejected,
    document,
    for_non_member,
)
from service.agent.membership.shared_response import SharedReply
from service.agent.peer_calls import Call, ErrorResponse, PeerRoute
from service.errors import NodeBehind, StateUnreadable
from service.ipc import membership as operations
from service.ipc.membership import Reply, problem

TIMEOUT_SECONDS = 7.0
"""Seconds that a request waits for a leader."""
FORWARD_SECONDS = 12.0
INTERVAL_SECONDS = 0.05


async def send(call: Call, address: str, request: Envelope, seconds: float) -> Reply:
    """Send a membership request, and return the HTTP status and JSON body, even for errors.

    :raises OSError: if there's no response.
    :raises ValueError: if the response is invalid.
    """
    route = PeerRoute(PATH, Envelope, dict[str, Any], seconds)
    try:
        return 200, await route.call(partial(call, address), request)
    except ErrorResponse as error:
        if error.status == 404 and not error.text.startswith("{"):  # only members have the route
            return problem(operations.UNREACHABLE, "it is not a member of a cluster yet")
        return error.status, route.decode(error.text.encode())


class MemberRequests:
    """A node's handler for membership requests.

    :param call: sends one request to a peer.
    :param tick_ms: the Raft tick interval.
    :param health: returns the servers' health. Only called on the leader.
    """

    def __init__(
        self,
        cluster_id: str,
        server: RaftServer,
        call: Call,
        *,
        changes: MemberChanges,
        tick_ms: int,
        health: Callable[[], Awaitable[dict[str, Any]]],
    ) -> None:
        self._cluster_id = cluster_id
        self._server = server
        self._call = call
        self._changes = changes
        self._admission = changes.admission
        self._tick_ms = tick_ms
        self._health = health
        self._shared_member_list = SharedReply(
            lambda: self.handle(operations.encode(operations.Members(released=True)))
        )

    async def handle_peer(self, body: bytes, origin: Origin = PLAIN) -> tuple[int, bytes]:
        """Handle a request on the peer port.

        A non-member can only list the members or add itself under the name in its certificate.
        """
        try:
            envelope = msgspec.json.decode(body, type=Envelope)
            operation = operations.decode(bytes(envelope.operation))
        except (ValueError, RecursionError) as error:
            status, response = problem(operations.MALFORMED, str(error))
            return status, operations.encode(response)
        # Only trust a forwarded credential if the sender is an authenticated member.
        applicant = envelope.applicant if origin.names else None
        if isinstance(operation, operations.Add) and origin.credential and not envelope.forwarded:
            applicant = origin.credential
        try:
            if origin.is_non_member and origin.credential:
                applicant = origin.credential
                await self._check_non_member(operation, applicant)
        except MemberRequestRejected as rejection:
            status, response = rejection.reply
        except NodeStopped as error:
            status, response = problem(operations.NO_LEADER, str(error))
        else:
            encoded = bytes(envelope.operation)
            forwarded = envelope.forwarded
            if (
                origin.is_non_member
                and isinstance(operation, operations.Members)
                and not operation.stale
            ):
                status, response = await self._shared_member_list.get()
            else:
                status, response = await self.handle(
                    encoded, forwarded=forwarded, applicant=applicant
                )
        if status == 200 and origin.is_non_member:
            response = for_non_member(response)
        elif status == 200 and operation == operations.Members(stale=True):
            response |= self._admission.describe()
        return status, operations.encode(response)

    async def _check_non_member(self, operation: operations.Operation, peer: Credential) -> None:
        """Raise :class:`MemberRequestRejected` unless a non-member may request this operation."""
        if isinstance(operation, operations.Members):
            return
        if (
            isinstance(operation, operations.Add)
            and operation.name in peer.names
            and operation.replaces in {"", operation.name}
        ):
            await self._admission.check(operation, peer)
            return
        raise MemberRequestRejected(
            operations.WRONG_CERTIFICATE,
            f"{', '.join(peer.names)} is not a member, and can only add itself",
        )

    async def handle(
        self, body: bytes, *, forwarded: bool = False, applicant: Credential | None = None
    ) -> Reply:
        """Execute a membership request on the leader, forwarding it if necessary.

        :param forwarded: whether another node has forwarded the request, which may happen only
            once.
        :param applicant: the TLS credential of a server that asks to join; None for other requests.
        """
        try:
            operation = operations.decode(body)
        except (ValueError, RecursionError) as error:
            return problem(operations.MALFORMED, str(error))
        if isinstance(operation, operations.Members) and operation.stale:
            return 200, document(self._server.status(), self._cluster_id, self._tick_ms)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + TIMEOUT_SECONDS
        while True:
            reply = (
                await self._execute_as_leader(operation, applicant)
                if self._server.leads
                else await self._forward(
                    operation, Envelope(msgspec.Raw(body), forwarded, applicant)
                )
            )
            if (
                operations.kind_of(reply[1]) != operations.NO_LEADER
                or forwarded
                or loop.time() >= deadline
            ):
                return reply
            await asyncio.sleep(INTERVAL_SECONDS)

    async def _forward(self, operation: operations.Operation, received: Envelope) -> Reply:
        """Forward a request to the leader.

        If a change gets no response, its outcome is unknown, unless the connection was refused.
        """
        if self._server.leader is None:  # also true for a stopped server, which has no status
            return problem(operations.NO_LEADER, "no leader is known")
        members = self._server.status().configuration.members
        leader = next((member for member in members if member.id == self._server.leader), None)
        if leader is None or received.forwarded:
            return problem(operations.NO_LEADER, "no leader is known")
        envelope = msgspec.structs.replace(received, forwarded=True)
        try:
            return await send(self._call, leader.address, envelope, FORWARD_SECONDS)
        except (OSError, ValueError) as error:
            detail = f"the leader {leader.name} at {leader.address} did not respond: {error}"
            had_no_effect = isinstance(error, ConnectionRefusedError) or isinstance(
                operation, operations.Members | operations.Health
            )
            return (
                problem(operations.NO_LEADER, detail)
                if had_no_effect
                else problem(operations.OUTCOME_UNKNOWN, detail, UNKNOWN)
            )

    async def _execute_as_leader(
        self, operation: operations.Operation, applicant: Credential | None
    ) -> Reply:
        try:
            await self._server.barrier(timeout_seconds=TIMEOUT_SECONDS)
        except RaftError as error:
            return _barrier_problem(error)
        if isinstance(operation, operations.Health):
            return 200, await self._health()
        try:
            member_id, notice = await self._changes.execute(operation, applicant)
            wants_released = isinstance(operation, operations.Members) and operation.released
            released = list(self._admission.released()) if wants_released else []
        except MemberRequestRejected as rejection:
            return rejection.reply
        except (NotLeader, StateUnreadable) as error:
            return problem(operations.NO_LEADER, str(error))
        except RaftError as error:
            is_unknown = error.outcome is Outcome.UNKNOWN
            return problem(
                operations.OUTCOME_UNKNOWN if is_unknown else operations.REFUSED,
                str(error),
                UNKNOWN if is_unknown else REJECTED,
            )
        extra = {"id": member_id, "notice": notice, "released": released}
        extra = {name: value for name, value in extra.items() if value}
        return 200, document(self._server.status(), self._cluster_id, self._tick_ms) | extra


def _barrier_problem(error: RaftError) -> Reply:
    if isinstance(error, ApplyTimeout):
        return problem(operations.NODE_BEHIND, str(NodeBehind(str(error))))
    return problem(operations.NO_LEADER, str(error))
