"""Joins an existing cluster, retrying until this server is a member.

The server tries each configured peer address or HTTP API URL in turn, and persists nothing until it
has joined. If its name is already taken, it requests to replace that member, which the leader
rejects while the old member is alive.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple

import msgspec

from kvorum.addresses import parse_address
from service.agent.membership import diagnosis
from service.agent.membership.identity import Identity
from service.agent.membership.member_requests import send
from service.agent.membership.members import wrap
from service.agent.peer_calls import Call
from service.errors import FormationFailed
from service.ipc import membership as operations
from service.ipc.membership import Reply
from service.settings.addresses import PEER_PORT

log = logging.getLogger(__name__)

REQUEST_TIMEOUT_SECONDS = 20.0
API_TIMEOUT_SECONDS = 5.0
"""The HTTP API timeout. It's shorter than the peer timeout because the request runs in a thread
that can't be canceled at shutdown. If the join succeeds anyway, the next attempt detects that.
"""
INTERVAL_SECONDS = 0.25
AS_VOTER = "voter"
BY_HAND = "by-hand"

Sender = Callable[[operations.Operation], Awaitable[Reply]]
FetchTrustView = Callable[[str, str, str], Awaitable[bool]]


class Joined(NamedTuple):
    """The result of a successful join.

    :param addresses: member addresses, by ID.
    """

    cluster_id: str
    addresses: dict[str, str]


class Joiner:
    """The client side of the join protocol.

    :param address: this node's advertised peer address.
    :param targets: the nodes to contact, as ``host:port`` peer addresses or HTTP API URLs.
    :param role: ``voter``, ``learner``, or ``by-hand``, which waits for an operator to add the
        node.
    :param returning: whether this is an initial member that lost its data, in which case it can
        only join by replacing the member with its name.
    :param ticket: the signed join permission from this server's invitation, if any.
    :param call: sends one request to a peer.
    """

    def __init__(
        self,
        identity: Identity,
        address: str,
        targets: Sequence[str],
        role: str,
        call: Call,
        *,
        returning: bool = False,
        ticket: str = "",
    ) -> None:
        self.waiting_for = f"waiting to be added to the cluster at {', '.join(targets)}"
        self._identity = identity
        self.targets = targets
        self._call = call
        self._log_throttle = diagnosis.LogThrottle()
        self._waits_for_operator = role == BY_HAND
        self._returning = returning
        replaces = identity.name if returning else ""
        self._request = operations.Add(
            identity.name,
            address,
            voter=role == AS_VOTER,
            replaces=replaces,
            id=identity.incarnation,
            ticket=ticket,
        )

    async def run(
        self, notify: Callable[[str], None], fetch_view: FetchTrustView | None = None
    ) -> Joined:
        """Retry until this node is a member.

        :param notify: called with the reason why the node hasn't joined yet.
        :param fetch_view: fetches the members' TLS keys from the leader after joining. If it
            returns False, the join is retried.
        :raises FormationFailed: if the invitation is rejected or a running node has the same name.
        """
        while (joined := await self.attempt(notify, fetch_view)) is None:
            pass
        return joined

    async def attempt(
        self, notify: Callable[[str], None], fetch_view: FetchTrustView | None
    ) -> Joined | None:
        """Try each target once. If all of them fail, sleep briefly and return None.

        See :meth:`run` for the parameters.
        """
        for target in self.targets:
            send_request = sender_for(target, self._call)
            status, response = await send_request(
                operations.Members() if self._waits_for_operator else self._request
            )
            joined = self._handle_response(target, status, response)
            if joined and (
                fetch_view is None or await self._fetch_leader_view(response, fetch_view)
            ):
                return joined
            notify(self.waiting_for)
            if self._log_throttle.is_new(self.waiting_for):
                log.info("%s", self.waiting_for)
        await asyncio.sleep(INTERVAL_SECONDS)
        return None

    async def _fetch_leader_view(
        self, response: dict[str, Any], fetch_view: FetchTrustView
    ) -> bool:
        """Call ``fetch_view`` for the leader in ``response``, and return whether it succeeded."""
        self.waiting_for = "added to the cluster, waiting for the leader's member list"
        for member in response["members"]:
            if member.get("leader"):
                self.waiting_for += f" from {member['name']} at {member['address']}"
                return await fetch_view(
                    str(response["cluster_id"]), str(member["name"]), str(member["address"])
                )
        return False

    def _handle_response(self, target: str, status: int, response: dict[str, Any]) -> Joined | None:
        """Return the cluster's details if the join succeeded, or else adjust the next request."""
        me = self._identity
        if status == 200:
            addresses = {
                str(member["id"]): str(member["address"]) for member in response.get("members", [])
            }
            if me.incarnation in addresses and response.get("committed"):
                return Joined(str(response["cluster_id"]), addresses)
            is_name_taken = any(member["name"] == me.name for member in response.get("members", []))
            command = f"replace {me.name}" if is_name_taken else "add"
            self.waiting_for = (
                f"waiting to be added to cluster {response.get('cluster_id')}: kvorum member"
                f" {command} {me.name} {self._request.address}"
            )
            return None
        kind = operations.kind_of(response)
        detail = response.get("detail", f"status {status}")
        if kind == operations.INVITATION_REJECTED:
            raise FormationFailed(
                f"{target} rejected this node: {detail}; it needs a new invitation to join"
            )
        if kind == operations.SECOND_NODE:
            raise FormationFailed(f"{target} rejected this node: {detail}")
        if kind == operations.NAME_IN_USE:
            self._request = msgspec.structs.replace(self._request, replaces=me.name)
        elif kind == operations.NO_SUCH_MEMBER and not self._returning:
            self._request = msgspec.structs.replace(self._request, replaces="")
        elif kind == operations.NO_SUCH_MEMBER:
            detail = f"the cluster has no member {me.name}; start this node with --join to add it"
        situation = (
            "this node has an empty disk and can't vote until it rejoins"
            if self._returning
            else "this node is not a member yet"
        )
        self.waiting_for = f"{situation}; {target} responded: {detail}"
        return None


def sender_for(target: str, call: Call) -> Sender:
    """Return a function that sends membership requests to a peer address or HTTP API URL."""
    if "://" in target:
        return lambda operation: asyncio.to_thread(_call_api, target, operation)
    address = str(parse_address(target, PEER_PORT))

    async def send_request(operation: operations.Operation) -> Reply:
        try:
            return await send(call, address, wrap(operation), REQUEST_TIMEOUT_SECONDS)
        except OSError as error:
            return operations.problem(operations.UNREACHABLE, f"it can't be reached: {error}")
        except ValueError as error:
            return operations.problem(
                operations.MALFORMED,
                "invalid response; the address may belong to another application or kvorum"
                f" version: {error}",
            )

    return send_request


def _call_api(url: str, operation: operations.Operation) -> Reply:
    """Ask a node's HTTP API to add this server or to list the members. This function blocks."""
    from kvorum import Client, ClientError  # noqa: PLC0415 - only a node that joins by a URL needs it

    try:
        with Client(url, timeout_seconds=API_TIMEOUT_SECONDS, retry_seconds=0) as client:
            if isinstance(operation, operations.Add):
                newcomer = operation
                return 200, client.add_member(
                    newcomer.name,
                    newcomer.address,
                    voter=newcomer.voter,
                    replaces=newcomer.replaces,
                    id=newcomer.id,
                )
            return 200, client.members()
    except ClientError as error:
        return error.status, error.problem or {"detail": str(error)}
