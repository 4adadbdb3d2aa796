"""When the leader raises the cluster's feature level, and what it rejects until then."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from raft.core.model import Configuration, Member
from raft.core.roles import Role
from raft.core.status import Status
from raft.errors import Rejected
from raft.testing.servers import Servers
from service.agent.machine import ObservedMachine
from service.agent.membership import bootstrap
from service.agent.membership.bootstrap import VERSION, Hello
from service.agent.tasks.feature_level import FeatureLevels
from service.domain.codec import encode
from service.domain.commands import KvPut, RaiseLevel
from service.domain.levels import BASELINE, FEATURE_LEVEL
from service.errors import LevelTooLow
from service.features.state import REGISTRY
from service.store.machine import KvMachine
from tests.support.steady_loop import hide_process_pauses  # noqa: F401 - a fixture

FUTURE = bytes([FEATURE_LEVEL + 1]) + b"a command that only a later version knows"


class Leader:
    """A fake leader with a real state, two other voters, and a learner.

    :ivar known: The level that each peer reports. Missing peers are unreachable.
    """

    node_id = "i1"
    leads = True

    def __init__(self, directory: Path) -> None:
        self.machine = ObservedMachine(
            KvMachine(directory, REGISTRY, initial_level=BASELINE), directory
        )
        self.levels = FeatureLevels(self.machine, self.call)
        self.levels.attach(self)  # type: ignore[arg-type]  # partial fake
        self.known: dict[str, int] = {
            "n2": FEATURE_LEVEL,
            "n3": FEATURE_LEVEL,
            "n4": FEATURE_LEVEL,
        }
        self.members = [Member(f"i{number}", f"n{number}", f"n{number}") for number in range(1, 5)]
        self.term = 3
        self.joins: list[Member] = []
        self.commands: list[bytes] = []

    def status(self) -> Status:
        """Return the Raft status."""
        voters = tuple(self.members[:3])
        learners = tuple(self.members[3:])
        configuration = Configuration(voters=voters, learners=learners)
        return Status(
            "i1",
            Role.LEADER,
            self.term,
            "i1",
            "i1",
            1,
            9,
            3,
            9,
            9,
            9,
            0,
            0,
            0,
            0,
            configuration,
            1,
            None,
            (),
        )

    async def call(self, address: str, path: str, _body: bytes, _: float) -> tuple[int, bytes]:
        """Return a peer's identity, optionally adding a member during the call."""
        assert path == bootstrap.PATH
        self.members += self.joins
        self.joins = []
        if address not in self.known:
            raise ConnectionRefusedError(address)
        told = Hello(VERSION, address, address.replace("n", "i"), [], None, self.known[address])
        return 200, msgspec.json.encode(told)

    async def propose(self, batch: list[bytes]) -> None:
        """Validate a proposal and apply it immediately."""
        for command in batch:
            stamped = self.levels.stamp(command)
            self.commands.append(command)
            self.machine.apply([(self.machine.store.applied_index + 1, 1, stamped)])

    def poll(self) -> int:
        """Poll the members once and return the resulting level."""
        asyncio.run(self.levels.poll(self))  # type: ignore[arg-type]  # partial fake
        return self.machine.store.level


@pytest.fixture
def leader(tmp_path: Path) -> Iterator[Leader]:
    """A leader whose cluster is at the baseline level."""
    made = Leader(tmp_path)
    yield made
    made.machine.store.close()


def test_feature_level_rises_once_all_members_support_it(leader: Leader) -> None:
    """Any member, even a learner, blocks the upgrade if it's down or too old."""
    for name, level, told in (
        ("n2", 0, "n2 is unreachable"),
        ("n4", BASELINE, f"n4 supports level {BASELINE}"),
    ):
        before = dict(leader.known)
        leader.known[name] = level
        if level == 0:
            del leader.known[name]
        assert leader.poll() == BASELINE
        assert leader.levels.held_by == [told]
        leader.known = before
    assert leader.commands == []
    leader.known["n2"] = FEATURE_LEVEL + 1
    assert leader.poll() == FEATURE_LEVEL
    assert leader.levels.held_by == []
    assert leader.commands == [encode(RaiseLevel(FEATURE_LEVEL))]


def test_feature_level_is_ignored_if_reported_by_a_server_with_the_wrong_id(leader: Leader) -> None:
    leader.members[1] = Member("old", "n2", "n2")
    assert leader.poll() == BASELINE
    assert leader.levels.held_by == ["n2 is unreachable: the node at n2 has ID i2"]


def test_feature_level_does_not_rise_until_a_new_member_confirms_support(leader: Leader) -> None:
    """Responses collected under an earlier Raft configuration don't count."""
    leader.joins = [Member("i5", "n5", "n5")]
    assert leader.poll() == BASELINE
    leader.known["n5"] = BASELINE
    assert leader.poll() == BASELINE
    leader.known["n5"] = FEATURE_LEVEL
    assert leader.poll() == FEATURE_LEVEL


def test_joining_server_must_support_a_feature_level_as_soon_as_it_is_proposed(
    leader: Leader,
) -> None:
    """After a term change, only the applied level counts."""
    assert leader.levels.required() == BASELINE

    async def propose(_batch: list[bytes]) -> None:
        """Simulate a proposal that never reaches a quorum."""

    leader.propose = propose  # type: ignore[method-assign]  # as if no quorum answered
    assert leader.poll() == BASELINE
    assert leader.levels.required() == FEATURE_LEVEL
    leader.term += 1
    assert leader.levels.required() == BASELINE


async def test_command_above_the_clusters_feature_level_never_enters_the_log(
    tmp_path: Path,
) -> None:
    """This includes commands forwarded by a follower."""
    machine = KvMachine(tmp_path, REGISTRY, initial_level=BASELINE)
    observed = ObservedMachine(machine, tmp_path)
    check = FeatureLevels(observed, None)  # type: ignore[arg-type]  # no peer is contacted
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        follower = next(name for name in "abc" if name != leader)
        for name in "abc":
            servers[name].driver.requests.stamp = check.stamp
        for name in (leader, follower):
            for command in (FUTURE, encode(RaiseLevel(FEATURE_LEVEL))):
                with pytest.raises(Rejected, match="needs feature level"):
                    await servers[name].propose([encode(KvPut(b"k", b"v")), command])
        [result] = await servers[follower].propose([encode(KvPut(b"k", b"v"))])
        assert result
        for replica in servers.machines.values():
            assert all(FUTURE not in command for command in replica.commands)
    with pytest.raises(
        LevelTooLow,
        match=f"needs feature level {FEATURE_LEVEL + 1}; the cluster uses level {BASELINE}",
    ):
        check.stamp(FUTURE)
    machine.close()
