"""How a node learns whether access control is on."""

import asyncio
import logging
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from raft.core.model import Configuration, Member
from raft.errors import NotLeader
from raft.storage.sqlite import SqliteLog
from service.agent.membership.bootstrap import VERSION, Hello
from service.agent.tasks import acl_switch
from service.agent.tasks.acl_switch import AclSwitch
from service.domain.codec import decode, encode, stamp
from service.domain.commands import SwitchAcl
from service.settings import load
from service.store.rows.acl import AclMode
from tests.support.state_node import open_machine

STRICT = {"acl_enabled": "true", "acl_default_policy": "deny"}
DENYING = AclMode(enabled=True, denies=True)


class Node:
    """A fake node that applies proposals immediately.

    :ivar others: Each peer's response, or None if the peer is unreachable.
    """

    def __init__(self, directory: Path, **settings: str) -> None:
        self.machine = open_machine(directory)
        self.log = SqliteLog(directory)
        self.told: list[AclMode] = []
        flags = {"data_dir": str(directory), **settings}
        self.switch = AclSwitch(load({}, flags=flags), self.told.append, self.log)
        self.others: dict[str, bool | None] = {"n2": False, "n3": False}
        self.node_id = "n1"
        self.leads = True
        self.failing = 0
        self.proposed: list[SwitchAcl] = []

    def status(self) -> Any:
        """See :class:`raft.runtime.server.RaftServer`."""
        members = [Member(name, name, name) for name in ("n1", *self.others)]
        return SimpleNamespace(configuration=Configuration(tuple(members)))

    async def propose(self, data: list[bytes]) -> None:
        """See :class:`raft.runtime.server.RaftServer`."""
        if self.failing:
            self.failing -= 1
            raise NotLeader
        command = decode(stamp(data[0], 0))[1]
        assert isinstance(command, SwitchAcl)
        self.proposed.append(command)
        self.apply(command)

    def apply(self, command: SwitchAcl) -> None:
        """Apply one entry and notify the node."""
        self.machine.apply([(self.machine.applied_index + 1, 1, stamp(encode(command), 1))])
        self.switch.refresh()

    async def call(self, address: str, *_: Any) -> tuple[int, bytes]:
        """Simulate a request to a peer."""
        enabled = self.others[address]
        if enabled is None:
            raise ConnectionRefusedError
        hello = Hello(VERSION, address, address, [], None, 2, enabled)
        return 200, msgspec.json.encode(hello)

    def run(self, *, passes: int = 5) -> None:
        """Let the node poll its peers briefly."""
        acl_switch.POLL_SECONDS = 0

        async def ask() -> None:
            task = asyncio.create_task(self.switch.run(self, self.call))  # type: ignore[arg-type]  # test double
            saving = asyncio.create_task(self.switch.save_settings(self.log))
            for _ in range(20 * passes):
                await asyncio.sleep(0)
            task.cancel()
            saving.cancel()

        asyncio.run(ask())


@contextmanager
def started(directory: Path, **settings: str) -> Iterator[Node]:
    """Start a node on a new or existing data directory."""
    made = Node(directory, **settings)
    with closing(made.machine), closing(made.log), closing(made.switch):
        yield made


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    """Return a leader whose own settings disable ACLs."""
    monkeypatch.setattr(acl_switch, "POLL_SECONDS", 0)
    with started(tmp_path) as made:
        yield made


def test_acl_is_on_if_any_member_has_it_on(node: Node) -> None:
    node.others["n3"] = True
    node.run()
    assert node.proposed == [SwitchAcl(enabled=True, denies=False, initial=True)]
    assert node.told[-1] == node.switch.current == AclMode(enabled=True, denies=False)


def test_acl_stays_on_until_every_member_reports_it_as_off(node: Node) -> None:
    """An unreachable member might have ACLs enabled."""
    node.others["n3"] = None
    node.run()
    assert node.proposed == []
    node.others["n3"] = False
    node.failing = 1
    node.run()
    assert node.proposed == [SwitchAcl(enabled=False, denies=False, initial=True)]
    assert not node.switch.enabled


def test_new_follower_takes_the_acl_mode_from_the_others(node: Node) -> None:
    """Otherwise, a new node would allow every request until it had caught up."""
    node.leads = False
    node.others["n2"] = True
    node.run()
    assert (node.proposed, node.switch.enabled) == ([], True)


def test_acl_mode_of_the_cluster_overrides_the_nodes_setting(
    node: Node, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    node.apply(SwitchAcl(enabled=True, denies=True))
    assert node.switch.current == AclMode(enabled=True, denies=True)
    assert "access control is on, and requests without a matching rule are denied" in caplog.text
    node.apply(SwitchAcl(enabled=False, initial=True))
    assert node.switch.enabled
    node.apply(SwitchAcl(enabled=False))
    assert node.switch.current == AclMode(enabled=False, denies=True)
    node.run()
    assert node.proposed == []


def test_node_with_an_outdated_state_takes_the_acl_mode_from_its_peers(node: Node) -> None:
    """ACLs were enabled while the node was down.

    It only trusts its own state once its peers agree that ACLs are disabled.
    """
    node.apply(SwitchAcl(enabled=False))
    node.leads = False
    node.others["n3"] = True
    node.run()
    assert node.switch.enabled
    node.others["n3"] = False
    node.run()
    assert not node.switch.enabled
    assert node.proposed == []


@pytest.mark.parametrize("was_enabled", [False, True])
def test_tightened_settings_are_enforced_until_the_cluster_follows(
    tmp_path: Path, *, was_enabled: bool
) -> None:
    """Another restart doesn't end the wait, and a later command still overrides the settings."""
    with started(tmp_path, acl_enabled=str(was_enabled).lower()) as node:
        node.run()
    for _ in range(2):
        with started(tmp_path, **STRICT) as node:
            node.run()
            assert set(node.told) == {DENYING}
            assert "'kvorum acl enable'" in node.switch.waits_for()
    with started(tmp_path, **STRICT) as node:
        node.apply(SwitchAcl(enabled=True, denies=True))
        assert not node.switch.waits_for()
        node.run()
        node.apply(SwitchAcl(enabled=False))
    with started(tmp_path, **STRICT) as node:
        assert (node.switch.enabled, node.switch.waits_for()) == (False, "")


def test_restoring_the_previous_settings_ends_the_wait(tmp_path: Path) -> None:
    for settings in ({}, STRICT, {}):
        with started(tmp_path, **settings) as node:
            node.run()
            assert node.switch.enabled == bool(node.switch.waits_for()) == bool(settings)


def test_a_new_or_upgraded_node_follows_the_cluster(tmp_path: Path) -> None:
    """It has no record of earlier settings, and waiting would stop an upgrade or a join."""
    with started(tmp_path, **STRICT) as node:
        node.apply(SwitchAcl(enabled=False, denies=False, initial=True))
        assert (node.switch.enabled, node.switch.waits_for()) == (False, "")
