"""Forms a new cluster from nodes that have no data and whose settings list the same initial
members.

Until a node belongs to a cluster, it repeatedly asks the other initial members to describe
themselves (:class:`Hello`). The cluster can form when all members respond, none of them has data,
and all of them list the same members. The member whose name comes first in sorted order then
creates the record of the cluster, and the other members copy this record. A node copies the record
only if the record contains the node's own incarnation (the id of its data directory). A member that
sends an invalid response counts as missing, and the node logs a warning with the member's address.

If the record does not contain a node's incarnation, the node was started too late, or has returned
with an empty disk. Such a node is :class:`Outside` the cluster and must ask to join
(:mod:`service.agent.membership.joining`).

A second cluster can't form while any member of the first cluster responds.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple
from uuid import uuid4

import msgspec

from raft.transport.http_answer import PLAIN, Origin
from service.agent.membership import diagnosis
from service.agent.membership.identity import Cluster, FormedMember, Identity
from service.domain.levels import FEATURE_LEVEL, FIRST
from service.errors import FormationFailed
from service.settings.addresses import Member

log = logging.getLogger(__name__)

PATH = "/kvorum/v1/hello"
VERSION = 1
ASK_SECONDS = 1.0
PAUSE_SECONDS = 0.1
SAY_EVERY = 100  # rounds between two equal log lines

Call = Callable[[str, str, bytes, float], Awaitable[tuple[int, bytes]]]


class Hello(msgspec.Struct, frozen=True):
    """A node's description of itself.

    :param initial: the initial members from the node's settings, as a sorted list of
        ``name=host:port``.
    :param cluster: the cluster to which the node belongs; None if it belongs to no cluster.
    :param level: the highest feature level that the node's version supports. Versions that do not
        send this field support only the first level.
    :param acl_enabled: whether access control is on; see
        :attr:`service.agent.tasks.acl_switch.AclSwitch.own`.
    :param acl_denies: whether access control refuses requests without a matching rule.
    """

    version: int
    name: str
    incarnation: str
    initial: list[str]
    cluster: Cluster | None
    level: int = FIRST
    acl_enabled: bool = False
    acl_denies: bool = False


class Outside(NamedTuple):
    """The result of :meth:`Bootstrap.find` when a cluster exists but does not contain this node.

    :param addresses: the addresses of the initial members that belong to the cluster.
    """

    cluster_id: str
    addresses: tuple[str, ...]


class Bootstrap:
    """Forms a new cluster together with the other initial members, or finds the cluster that
    already exists.

    :param members: the initial members, including this node.
    :param cluster: the cluster to which the node already belongs; None if it belongs to no cluster.
    :param call: a function that sends one request to a peer. The function takes the peer's address,
        the path, the body and the timeout in seconds. It returns the status and the body of the
        response, and raises OSError if there is no response.
    :param acl: returns :attr:`service.agent.tasks.acl_switch.AclSwitch.own`.
    """

    def __init__(
        self,
        identity: Identity,
        members: Sequence[Member],
        cluster: Cluster | None,
        call: Call,
        acl: Callable[[], tuple[bool, bool]] = lambda: (False, False),
    ) -> None:
        self.cluster = cluster
        self.waiting_for = "" if cluster else "the cluster is not formed yet"
        self._acl = acl
        self._identity = identity
        self._members = {member.name: str(member.address) for member in members}
        self._initial = sorted(f"{name}={address}" for name, address in self._members.items())
        self._call = call
        self._warned: dict[str, str] = {}  # the last warning for each address
        self._causes: dict[str, str] = {}  # why the last request to an address has failed

    def hello(self) -> Hello:
        """The description of this node."""
        return Hello(
            VERSION,
            self._identity.name,
            self._identity.incarnation,
            self._initial,
            self.cluster,
            FEATURE_LEVEL,
            *self._acl(),
        )

    async def answer(self, _body: bytes, _origin: Origin = PLAIN) -> tuple[int, bytes]:
        """Handle a peer's request for this node's description."""
        return 200, msgspec.json.encode(self.hello())

    async def find(self) -> Cluster | Outside:
        """Wait until a cluster exists, even if this node is not a member of the cluster.

        :returns: the record of the cluster if this node is a member; the caller must store this
            record. If this node is not a member, the addresses at which it can ask to join.
        :raises FormationFailed: when the settings of the members do not match.
        """
        said, rounds = "", 0
        while True:
            hellos = await self._ask_all()
            found = self._take_over(hellos) or self._form(hellos)
            if found is not None:
                return found
            if self.waiting_for != said or rounds % SAY_EVERY == 0:
                log.info("%s", self.waiting_for)
                said = self.waiting_for
            rounds += 1
            await asyncio.sleep(PAUSE_SECONDS)

    async def _ask_all(self) -> dict[str, Hello]:
        others = [
            (name, address)
            for name, address in self._members.items()
            if name != self._identity.name
        ]
        answers = await asyncio.gather(*(self._ask(address) for _, address in others))
        return {
            name: answer
            for (name, _), answer in zip(others, answers, strict=True)
            if answer is not None
        }

    async def _ask(self, address: str) -> Hello | None:
        self._causes.pop(address, None)
        try:
            hello = await ask_hello(self._call, address)
        except OSError as error:
            # A member that has not started yet is no problem. One that ends the connection is.
            if isinstance(error, ConnectionError) and not isinstance(error, ConnectionRefusedError):
                self._causes[address] = diagnosis.of_error(error)
            return None
        except FormationFailed as error:
            self._warn(address, str(error))
            return None
        self._warned.pop(address, None)
        return hello

    def _warn(self, address: str, text: str) -> None:
        """Log a warning about an address, unless the last warning about this address had the same
        text. The node continues to send requests, because the expected member may use this address
        later.
        """
        if self._warned.get(address) != text:
            self._warned[address] = text
            log.warning("%s; this node asks again", text)

    def _take_over(self, hellos: dict[str, Hello]) -> Cluster | Outside | None:
        """Look for the record of an existing cluster in the members' responses.

        :returns: None if no cluster exists yet. Otherwise the record of the cluster if this node is
            a member, or the addresses where the node can ask to join.
        """
        formed = {
            name: hello.cluster for name, hello in hellos.items() if hello.cluster is not None
        }
        for cluster in formed.values():
            if cluster.member(self._identity.incarnation) is not None:
                return cluster
        if not formed:
            return None
        cluster_id = next(iter(formed.values())).cluster_id
        me = self._identity
        log.warning(
            "cluster %s has no member %s with the id %s: this node lost its data or started late",
            cluster_id,
            me.name,
            me.incarnation,
        )
        return Outside(cluster_id, tuple(self._members[name] for name in formed))

    def _form(self, hellos: dict[str, Hello]) -> Cluster | None:
        """Create the record of a new cluster if all members have responded, none of them belongs to
        a cluster, and this node's name comes first in sorted order. Otherwise return None.

        :raises FormationFailed: when the settings of the members do not match.
        """
        for name, hello in hellos.items():
            if hello.name != name:
                raise FormationFailed(
                    f"{self._members[name]} was expected to be {name!r}, but is node {hello.name!r}"
                )
            if hello.initial != self._initial:
                raise FormationFailed(
                    f"{name} has the initial members {', '.join(hello.initial)}; this node"
                    f" has {', '.join(self._initial)}"
                )
        if any(hello.cluster is not None for hello in hellos.values()):
            return None
        missing = sorted(set(self._members) - set(hellos) - {self._identity.name})
        if missing:
            self.waiting_for = f"waiting for {', '.join(missing)} to form the cluster" + "".join(
                f" ({name}: {cause})"
                for name in missing
                if (cause := self._causes.get(self._members[name]))
            )
            return None
        if self._identity.name != min(self._members):
            self.waiting_for = f"waiting for {min(self._members)} to form the cluster"
            return None
        incarnations = {hello.name: hello.incarnation for hello in hellos.values()} | {
            self._identity.name: self._identity.incarnation
        }
        members = [
            FormedMember(name, incarnations[name], address)
            for name, address in sorted(self._members.items())
        ]
        return Cluster(str(uuid4()), members)


async def ask_hello(call: Call, address: str) -> Hello:
    """Ask the node at an address for its description.

    :raises OSError: when the node does not respond.
    :raises FormationFailed: when the response is invalid.
    """
    status, body = await call(address, PATH, b"", ASK_SECONDS)
    if status != 200:
        raise ConnectionRefusedError(f"{address} answered with status {status}")
    try:
        hello = msgspec.json.decode(body, type=Hello)
    except (ValueError, RecursionError) as error:
        raise FormationFailed(
            f"{address} has sent a response that this version can't read: {error}"
        ) from error
    if hello.version != VERSION:
        raise FormationFailed(
            f"{address} uses version {hello.version}; this node uses version {VERSION}"
        )
    return hello
