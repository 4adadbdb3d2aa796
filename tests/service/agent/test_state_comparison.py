"""Replica comparison: each node computes a digest at the same log index without blocking writes."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from io import BytesIO
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest

from raft.core.model import Configuration, Member
from raft.errors import NotLeader
from service.agent.integrity.state_comparison import PATH, DigestRequest, StateComparison, verdict
from service.agent.machine import ObservedMachine
from service.agent.node_context import NodeContext
from service.domain.codec import decode, encode, is_check, stamp
from service.domain.commands import CheckState, Command, KvDeleteTree, KvPut
from service.errors import StateUnreadable
from service.store.digests import DIGESTS_MAX, Digests, Stage, StateDigest
from service.store.disk.digest import PinnedState
from tests.support.state_node import open_machine

PATIENCE_SECONDS = 20.0
CLUSTER = "c1"


class Node:
    """A state machine with the agent's digest tracking, driven by the test."""

    def __init__(self, directory: Path, name: str = "n1") -> None:
        directory.mkdir()
        self.name = name
        self.machine = ObservedMachine(open_machine(directory), directory)

    def apply(self, *commands: Command) -> int:
        """Apply a batch and return its last index."""
        index = self.machine.store.applied_index
        entries = [
            (index + offset, 1, stamp(encode(command), 1))
            for offset, command in enumerate(commands, 1)
        ]
        results = self.machine.apply(entries)
        assert len(results) == len(commands)
        return index + len(commands)

    def digest(self, index: int) -> StateDigest:
        """Wait for any running digest, then return the result for an index."""
        while thread := self.machine.digests._thread:
            thread.join(PATIENCE_SECONDS)
            if thread is self.machine.digests._thread:
                break
        return self.machine.digests.read(index, self.machine.store.applied_index)

    def close(self) -> None:
        self.machine.digests.stop()
        self.machine.store.close()


@pytest.fixture
def make_node(tmp_path: Path) -> Iterator[Callable[[str], Node]]:
    """Return a factory for nodes with separate directories."""
    made: list[Node] = []

    def make(name: str) -> Node:
        made.append(Node(tmp_path / name, name))
        return made[-1]

    yield make
    for node in made:
        node.close()


@pytest.fixture
def node(make_node: Callable[[str], Node]) -> Node:
    return make_node("n1")


def test_check_command_survives_encoding_and_is_recognized() -> None:
    check = stamp(encode(CheckState()), 7)
    assert decode(check) == (7, CheckState())
    assert is_check(check)
    others = (KvPut(b"", b""), KvDeleteTree(b""), KvPut(b"key", stamp(encode(CheckState()), 7)))
    assert not any(is_check(stamp(encode(other), 7)) for other in others)


def test_state_check_commands_do_not_change_other_results_of_their_batch(node: Node) -> None:
    assert node.apply(CheckState(), CheckState(), KvPut(b"a", b"1"), CheckState()) == 4
    assert [key for changed in node.machine.changes for key in changed.keys] == [b"a"]
    assert node.digest(4).stage is Stage.DONE
    assert node.digest(4).keys == 1


@pytest.mark.gate
def test_digest_lookup_says_whether_an_index_is_not_yet_applied_or_has_no_digest(
    node: Node,
) -> None:
    node.apply(KvPut(b"a", b"1"))
    assert node.digest(1).stage is Stage.MISSED
    assert node.digest(2).stage is Stage.BEHIND
    for _ in range(DIGESTS_MAX + 1):
        node.apply(CheckState())
        node.digest(2)
    assert node.digest(2).stage is Stage.MISSED
    assert node.digest(3).stage is Stage.DONE


class SlowState:
    """A fake state whose digest blocks until it's canceled or released."""

    def __init__(self) -> None:
        self.index = 0
        self.reading = threading.Event()
        self.closed = threading.Event()

    def digest(self, go_on: Callable[[], bool]) -> None:
        self.reading.set()
        while go_on():
            self.closed.wait(0.001)

    def close(self) -> None:
        self.closed.set()


def test_slow_digest_does_not_block_applying(node: Node) -> None:
    """A newer check or a shutdown cancels the running digest."""
    slow = SlowState()
    node.machine.digests.begin(1, lambda: cast("PinnedState", slow))
    assert slow.reading.wait(PATIENCE_SECONDS)
    assert node.apply(KvPut(b"a", b"1")) == 1
    node.machine.digests.expect(1)
    assert node.machine.digests.read(1, 1).stage is Stage.COMPUTING
    node.apply(CheckState())
    assert slow.closed.wait(PATIENCE_SECONDS)
    assert node.digest(2).stage is Stage.DONE
    again = SlowState()
    node.machine.digests.begin(9, lambda: cast("PinnedState", again))
    node.machine.digests.stop()
    assert again.closed.is_set()
    assert node.machine.digests.read(9, 9).stage is Stage.SUPERSEDED
    late = SlowState()
    node.machine.digests.begin(10, lambda: cast("PinnedState", late))
    assert late.closed.is_set()


def test_unreadable_state_gives_a_failed_digest_instead_of_an_exception() -> None:

    def broken() -> PinnedState:
        raise StateUnreadable("the disk is gone")

    digests = Digests()
    digests.begin(1, broken)
    assert digests.read(1, 1) == StateDigest(Stage.FAILED, problem="the disk is gone")


@pytest.mark.parametrize(
    ("answers", "due"),
    [
        (("done a", "done a"), "equal"),
        (("done a", "done b"), "different"),
        (("done a", "done b", "computing"), "different"),
        (("done a", "computing"), "computing"),
        (("done a", "behind", "unreachable"), "computing"),
        (("done a", "unreachable"), "incomplete"),
        (("done a", "missed"), "incomplete"),
        (("done a", "superseded"), "incomplete"),
        (("failed", "failed"), "incomplete"),
    ],
)
def test_states_are_equal_only_if_all_digests_match(answers: tuple[str, ...], due: str) -> None:
    """A missing digest never counts as a match."""
    assert (
        verdict(
            [
                StateDigest(Stage(answer.split()[0]), sha256=answer.partition(" ")[2])
                for answer in answers
            ]
        )
        == due
    )


class FakeServer:
    """A minimal fake Raft server."""

    def __init__(self, configuration: Configuration) -> None:
        self.configuration = configuration
        self.catch_up: Callable[[], object] = lambda: None

    async def barrier(self, _seconds: float) -> None:
        self.catch_up()

    def status(self) -> "FakeServer":
        return self


class FakeContext:
    """A minimal fake agent context."""

    def __init__(self, node: Node, server: FakeServer | None, cluster_id: str = CLUSTER) -> None:
        self.identity = type("Identity", (), {"incarnation": node.name})
        self.machine = node.machine
        self.server = server
        self.cluster_id = cluster_id


def checks(
    node: Node, server: FakeServer | None, call: Any = None, cluster_id: str = CLUSTER
) -> StateComparison:
    """Create the replica comparison for one node."""
    return StateComparison(cast("NodeContext", FakeContext(node, server, cluster_id)), call)


@pytest.mark.gate
def test_voters_and_learners_are_asked_for_their_digests(make_node: Callable[[str], Node]) -> None:
    """A peer counts as unreachable if it's down, in another cluster, or returns garbage."""
    nodes = {name: make_node(name) for name in ("n1", "n2", "n3", "n4", "n5")}
    for node in nodes.values():
        node.apply(KvPut(b"a", b"1"), CheckState())
        node.digest(2)
    members = [Member(name, name, f"{name}:1") for name in nodes]
    server = FakeServer(Configuration(voters=tuple(members[:4]), learners=tuple(members[4:])))

    async def call(address: str, path: str, body: bytes, _seconds: float) -> tuple[int, bytes]:
        assert path == PATH
        name = address.partition(":")[0]
        if name == "n3":
            raise ConnectionRefusedError("refused")
        if name == "n4":
            return 200, b"nonsense"
        return checks(nodes[name], None, cluster_id="c2" if name == "n5" else CLUSTER).handle_peer(
            body
        )

    found = asyncio.run(checks(nodes["n1"], server, call).gather(2))
    assert (found["index"], found["verdict"]) == (2, "incomplete")
    assert [(node["name"], node["stage"], node["voter"]) for node in found["nodes"]] == [
        ("n1", "done", True),
        ("n2", "done", True),
        ("n3", "unreachable", True),
        ("n4", "unreachable", True),
        ("n5", "unreachable", False),
    ]
    assert found["nodes"][0]["sha256"] == found["nodes"][1]["sha256"]
    assert found["nodes"][2]["problem"] == "refused"
    assert "cluster c2" in found["nodes"][4]["problem"]


def test_malformed_or_foreign_digest_request_is_refused(node: Node) -> None:
    alone = checks(node, None)
    for body in (b"{}", b'{"cluster_id":"\xff","index":1}', b'{"x":' + b"[" * 100_000):
        assert alone.handle_peer(body)[0] == 400
    assert alone.handle_peer(msgspec.json.encode(DigestRequest("other", 1)))[0] == 409
    assert alone.handle_peer(msgspec.json.encode(DigestRequest(CLUSTER, 1, "n2")))[0] == 409
    with pytest.raises(NotLeader):
        asyncio.run(alone.gather(1))


@pytest.mark.parametrize("stage", [Stage.SUPERSEDED, Stage.MISSED])
@pytest.mark.parametrize("is_behind", [False, True])
def test_check_follows_the_newer_one_that_replaced_it(
    make_node: Callable[[str], Node], stage: Stage, is_behind: bool
) -> None:
    """That holds even if the peer applied the newer check before the node that's asked."""
    asked, peer = make_node("n1"), make_node("n2")
    server = FakeServer(Configuration(voters=(Member("n1", "n1", ""), Member("n2", "n2", ""))))
    asked.digest(asked.apply(CheckState()))
    peer.digest(peer.apply(CheckState(), CheckState()))
    peer.machine.digests._store(1, StateDigest(stage))
    server.catch_up = lambda: asked.digest(asked.apply(CheckState()))
    if not is_behind:
        server.catch_up()
        server.catch_up = lambda: None

    async def call(_address: str, _path: str, body: bytes, _seconds: float) -> tuple[int, bytes]:
        return checks(peer, None).handle_peer(body)

    found = asyncio.run(checks(asked, server, call).gather(1))
    assert (found["index"], found["verdict"]) == (2, "equal")


def test_digests_are_forgotten_with_the_state_that_they_describe(
    make_node: Callable[[str], Node],
) -> None:
    """A repaired node would otherwise be outvoted because of its former data."""
    node, other = make_node("n1"), make_node("n2")
    assert node.digest(node.apply(CheckState())).sha256
    other.apply(CheckState(), KvPut(b"a", b"1"))
    snapshot = BytesIO()
    with closing(other.machine.capture()) as capture:
        capture.write(snapshot.write)
    snapshot.seek(0)
    node.machine.restore(2, 1, snapshot.read)
    assert node.digest(1).stage is Stage.MISSED
    assert node.digest(node.apply(CheckState())).sha256
    node.machine.replace(node.machine.store)
    assert node.machine.digests.latest_index() == 0
