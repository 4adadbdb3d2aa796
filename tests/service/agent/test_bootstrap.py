"""Cluster bootstrap over a fake network."""

import asyncio
import logging
import ssl
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
import pytest

from kvorum.addresses import Address
from service.agent.membership import bootstrap
from service.agent.membership.bootstrap import PATH, VERSION, Bootstrap, Hello, NotAMember
from service.agent.membership.identity import FORMAT, Cluster, FormedMember, Identity
from service.agent.membership.members import MemberRequestRejected, check_empty
from service.domain.levels import FEATURE_LEVEL
from service.errors import FormationFailed
from service.ipc.membership import Add
from service.settings.addresses import Member

NAMES = ("n1", "n2", "n3")
MEMBERS = [Member(name, Address(name, 8300)) for name in NAMES]
INITIAL = [f"{name}={name}:8300" for name in NAMES]


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bootstrap, "INTERVAL_SECONDS", 0)


class Network:
    """A fake network that maps addresses to request handlers."""

    def __init__(self) -> None:
        self.at: dict[str, Callable[[], Awaitable[tuple[int, bytes]]]] = {}
        self.asked: list[str] = []

    async def call(self, address: str, path: str, body: bytes, seconds: float) -> tuple[int, bytes]:
        """The ``call`` of a :class:`Bootstrap`."""
        assert (path, body, seconds) == (PATH, b"", bootstrap.REQUEST_TIMEOUT_SECONDS)
        self.asked.append(address)
        await asyncio.sleep(0)
        if address not in self.at:
            raise ConnectionRefusedError(address)
        return await self.at[address]()

    def start(
        self,
        name: str,
        *,
        incarnation: str = "",
        members: list[Member] | None = None,
        cluster: Cluster | None = None,
    ) -> Bootstrap:
        """Start a node at its address."""
        identity = Identity(FORMAT, name, incarnation or f"{name}-a")
        made = Bootstrap(identity, members or MEMBERS, cluster, self.call)
        self.at[f"{name}:8300"] = lambda: made.handle_peer(b"")
        return made

    def say(self, name: str, status: int, body: bytes) -> None:
        """Serve a canned response at an address."""

        async def answer() -> tuple[int, bytes]:
            return status, body

        self.at[f"{name}:8300"] = answer


def hello(name: str, **changes: Any) -> bytes:
    """Build the greeting of an empty node that has reached its peers."""
    founders = {member.name: f"{member.name}-a" for member in MEMBERS}
    told = Hello(VERSION, name, f"{name}-a", INITIAL, None, FEATURE_LEVEL, founders=founders)
    return msgspec.json.encode(msgspec.structs.replace(told, **changes))


async def join(node: Bootstrap) -> Cluster:
    """Find the cluster and advertise it to peers, as the agent does."""
    cluster = await node.find()
    assert isinstance(cluster, Cluster)
    node.cluster = cluster
    node.waiting_for = ""
    return cluster


async def rounds(count: int = 50) -> None:
    """Let every node poll its peers a few times."""
    for _ in range(count):
        await asyncio.sleep(0)


async def test_each_new_cluster_gets_a_random_id() -> None:
    """Two clusters with the same node names must not be mistaken for each other."""
    ids = {(await join(Network().start("n1", members=MEMBERS[:1]))).cluster_id for _ in range(5)}
    assert len(ids) == 5


async def test_no_cluster_forms_while_a_member_is_missing(caplog: pytest.LogCaptureFixture) -> None:
    """Each node reports which member it's waiting for, without logging it on every attempt."""
    caplog.set_level(logging.INFO)

    async def scenario() -> list[str]:
        network = Network()
        nodes = [network.start(name) for name in NAMES[:2]]
        tasks = [asyncio.create_task(join(node)) for node in nodes]
        await rounds(300)
        assert not any(task.done() for task in tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        return [node.waiting_for for node in nodes]

    assert await scenario() == ["waiting for n3 to form the cluster"] * 2
    assert 2 <= caplog.text.count("waiting for n3") <= 10


@pytest.mark.parametrize("name", NAMES)
async def test_wiped_member_neither_rejoins_nor_forms_a_new_cluster(
    name: str, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = Cluster("c1", [FormedMember(known, f"{known}-a", f"{known}:8300") for known in NAMES])
    network = Network()
    for other in NAMES:
        network.start(other, cluster=cluster)
    wiped = network.start(name, incarnation="new")
    others = tuple(f"{other}:8300" for other in NAMES if other != name)
    assert await wiped.find() == NotAMember("c1", others)
    assert (
        f"cluster c1 has no member {name} with the id new: this node lost its data" in caplog.text
    )


async def test_node_learns_that_it_is_not_a_member_if_the_cluster_formed_without_it() -> None:
    for members in ([FormedMember("n2", "n2-a", "n2:8300")], []):
        network = Network()
        network.start("n2", cluster=Cluster("c1", members))
        assert await network.start("n1").find() == NotAMember("c1", ("n2:8300",))


async def test_node_that_finds_its_cluster_already_formed_can_be_added_to_it() -> None:
    """This must work even if all initial members have since changed their addresses."""
    moved = Cluster("c1", [FormedMember("n2", "n2-a", "10.0.0.2:8300")])
    network = Network()
    network.start("n2", cluster=moved)
    node = network.start("n1")
    by_operator = Add("n1", "n1:8300")
    with pytest.raises(MemberRequestRejected, match="is waiting to form a new cluster"):
        check_empty(node.hello(), by_operator, "c1", moved.configuration())
    check_empty(node.hello(), Add("n1", "n1:8300", id="n1-a"), "c1", moved.configuration())
    await node.find()
    check_empty(node.hello(), by_operator, "c1", moved.configuration())


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (
            hello("n2", initial=INITIAL[:2]),
            (
                r"n2 has the initial members n1=n1:8300, n2=n2:8300; this node has n1=n1:8300,"
                r" n2=n2:8300, n3"
            ),
        ),
        (hello("n3"), r"n2:8300 was expected to be 'n2', but is node 'n3'"),
    ],
)
async def test_conflicting_member_lists_fail_the_start(body: bytes, text: str) -> None:
    network = Network()
    network.say("n2", 200, body)
    network.say("n3", 200, hello("n3"))
    node = network.start("n1")
    with pytest.raises(FormationFailed, match=text):
        await node.find()
    assert node.cluster is None
    assert FormationFailed.exit_code == 4


UNREADABLE = "n2:8300 sent a response that this version can't read"


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (b"<html>", UNREADABLE),
        (b"", UNREADABLE),
        (b"{}", UNREADABLE),
        (b"\xff" * 1_000, UNREADABLE),
        (
            hello("n2").replace(b'"n2-a"', b'"\xff"'),
            UNREADABLE,
        ),
        (b'{"x":' + b"[" * 100_000, UNREADABLE),
        (
            hello("n2").replace(b'"n2-a"', b"7"),
            UNREADABLE,
        ),
        (
            hello("n2", version=VERSION + 1),
            f"n2:8300 uses version {VERSION + 1}; this node uses version {VERSION}",
        ),
    ],
)
async def test_invalid_peer_response_is_logged_and_retried(
    body: bytes, text: str, caplog: pytest.LogCaptureFixture
) -> None:

    async def scenario() -> Cluster:
        network = Network()
        network.say("n3", 200, hello("n3"))
        network.say("n2", 200, body)
        node = network.start("n1")
        task = asyncio.create_task(node.find())
        await rounds()
        assert not task.done()
        assert node.waiting_for == "waiting for n2 to form the cluster"
        network.say("n2", 200, hello("n2"))
        return await task

    assert [member.name for member in (await scenario()).members] == list(NAMES)
    warnings = [
        record.getMessage() for record in caplog.records if record.levelno == logging.WARNING
    ]
    assert len(warnings) == 1
    assert text in warnings[0]


async def test_bootstrap_keeps_waiting_for_a_peer_that_returns_an_error_status() -> None:

    async def scenario() -> str:
        network = Network()
        network.say("n2", 503, hello("n2"))
        network.say("n3", 200, hello("n3"))
        node = network.start("n1")
        task = asyncio.create_task(node.find())
        await rounds()
        assert not task.done()
        task.cancel()
        return node.waiting_for

    assert await scenario() == "waiting for n2 to form the cluster"


@pytest.mark.parametrize(
    ("attribute", "value", "text"),
    [
        ("verify_message", "certificate has expired", "rejected its certificate: certificate has"),
        ("reason", "TLSV1_ALERT_UNKNOWN_CA", "TLS handshake failed: unknown ca"),
    ],
)
async def test_node_waiting_for_a_peer_reports_the_tls_error(
    attribute: str, value: str, text: str
) -> None:

    async def call(*_: object) -> tuple[int, bytes]:
        cause = ssl.SSLError()
        setattr(cause, attribute, value)
        raise ConnectionError from cause

    async def scenario() -> str:
        node = Network().start("n1")
        node._call = call
        task = asyncio.create_task(node.find())
        await rounds()
        task.cancel()
        return node.waiting_for

    assert text in (await scenario()).partition("to form the cluster (n2: ")[2]


async def test_node_reports_its_identity_before_and_after_forming() -> None:
    network = Network()
    node = network.start("n2", members=list(reversed(MEMBERS)))
    status, body = await node.handle_peer(b"whatever")
    assert (status, msgspec.json.decode(body, type=Hello)) == (
        200,
        Hello(VERSION, "n2", "n2-a", INITIAL, None, FEATURE_LEVEL),
    )
    assert node.waiting_for == "the cluster is not formed yet"
    formed = network.start("n2", cluster=Cluster("c1", []))
    assert (formed.hello().cluster, formed.waiting_for) == (Cluster("c1", []), "")
