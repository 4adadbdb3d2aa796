"""The leader's ACL maintenance: built-in records, the configured management token, and expiry."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import msgspec
import pytest

from raft.errors import NotLeader
from raft.storage.memory import MemoryLog
from service.agent.tasks import acl_maintenance
from service.agent.tasks.acl_maintenance import AclMaintenance
from service.agent.tasks.acl_switch import AclSwitch
from service.domain.acl.records import (
    ANONYMOUS_ID,
    MANAGEMENT_ID,
    TOKENS,
    Token,
    row_id,
    secret_hash,
    with_hash,
)
from service.domain.codec import decode, encode, stamp
from service.domain.commands import AclChange, ReapTokens, SwitchAcl
from service.settings import load
from service.store.reader import Reader
from service.store.rows import acl as acl_rows
from tests.support.state_node import open_machine

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from service.domain.commands import Command

SECOND_NS = 10**9
INITIAL = "11111111-2222-3333-4444-555555555555"
ACCESSOR = "22222222-bbbb-4bbb-8bbb-222222222222"


class Node:
    """A fake Raft server with a real state, an ACL maintenance task, and a manual clock.

    :ivar failing: The number of proposals that fail before one succeeds.

    :ivar told: Each reason that the node has reported for not being ready.
    """

    def __init__(self, directory: Path, **given: str) -> None:
        self.machine = open_machine(directory)
        self.machine.apply([(1, 1, None)])
        self.reader = Reader(directory)
        environment = {"KVORUM_NAME": "n1", "KVORUM_DATA_DIR": str(directory)}
        self._settings = load(
            environment | {f"KVORUM_ACL_{name.upper()}": value for name, value in given.items()}
        )
        self._directory = directory
        self.log = MemoryLog()
        self.restart()
        self.now_ns = 1_000 * SECOND_NS
        self.leads = True
        self.clock_agrees = True
        self.leader = "n1"
        self.failing = 0
        self.proposed: list[Command] = []

    def restart(self) -> None:
        """Restart the maintenance task with the same state."""
        self.told: list[str] = []
        self.switch = AclSwitch(self._settings, lambda _: None, self.log)
        self.maintenance = AclMaintenance(
            self,
            self._directory,
            self._settings,
            self.switch,
            self.told.append,
            clock_agrees=lambda: self.clock_agrees,
        )  # type: ignore[arg-type]  # test double

    async def propose(self, data: list[bytes]) -> list[bytes]:
        """See :class:`raft.runtime.server.RaftServer`."""
        if self.failing:
            self.failing -= 1
            raise NotLeader
        return [self.apply(decode(stamp(command, 0))[1]) for command in data]

    def apply(self, command: Command) -> bytes:
        """Apply a command as one log entry, stamped with the fake time."""
        self.proposed.append(command)
        return self.machine.apply(
            [(self.machine.applied_index + 1, 1, stamp(encode(command), self.now_ns // 10**6))]
        )[0]

    def acl(self) -> acl_rows.AclState:
        """Return all ACL records."""
        return self.reader.tables(acl_rows.read_all)[0]

    def put(self, token: Token) -> None:
        """Store a token."""
        self.apply(AclChange(self.acl().last_index, [token]))

    def close(self) -> None:
        self.reader.close()
        self.machine.close()


@pytest.fixture
def make_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., Node]]:
    made_: list[Node] = []

    def make(**given: str) -> Node:
        made_.append(Node(tmp_path, **given))
        monkeypatch.setattr(
            acl_maintenance, "time", SimpleNamespace(time_ns=lambda: made_[0].now_ns)
        )
        return made_[0]

    monkeypatch.setattr(acl_maintenance, "POLL_SECONDS", 0)
    monkeypatch.setattr(acl_maintenance, "STARTUP_POLL_SECONDS", 0)
    yield make
    for node in made_:
        node.close()


def run(node: Node, until: Callable[[], bool]) -> None:
    """Run the maintenance task until a condition is true."""

    async def main() -> None:
        task = asyncio.create_task(node.maintenance.run())
        while not until():
            assert not task.done(), "the maintenance has ended"
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    asyncio.run(asyncio.wait_for(main(), 60))


def settle(node: Node) -> None:
    """Apply all pending maintenance commands."""
    run(node, lambda: node.maintenance.due() is None)


def token(**fields: Any) -> Token:
    return with_hash(Token(ACCESSOR, secret_hash("s"), "s", **fields))


async def test_nothing_is_written_while_the_acl_is_off(make_node: Callable[..., Node]) -> None:
    node = make_node()
    task = asyncio.create_task(node.maintenance.run())
    for _ in range(20):
        await asyncio.sleep(0)
    assert not task.done()
    task.cancel()
    assert (node.proposed, node.acl().last_index, node.told) == ([], 0, [])


def test_first_leader_writes_the_builtin_policy_and_token(make_node: Callable[..., Node]) -> None:
    """Creating the management policy and the anonymous token isn't an ACL bootstrap."""
    node = make_node(enabled="true")
    settle(node)
    found = node.acl()
    assert (list(found.policies), list(found.tokens)) == ([MANAGEMENT_ID], [ANONYMOUS_ID])
    assert acl_rows.BOOTSTRAP not in found.indexes
    assert len(node.proposed) == 1


@pytest.mark.parametrize(("secrets", "kept"), [("shown", INITIAL), ("hashed", "")])
def test_token_from_the_settings_is_created_as_a_management_token(
    make_node: Callable[..., Node], secrets: str, kept: str
) -> None:
    """The token counts as the ACL bootstrap and is recreated if someone deletes it."""
    node = make_node(enabled="true", initial_management=INITIAL, secrets=secrets)
    for _ in range(2):
        settle(node)
        found = node.acl()
        (initial,) = (token for token in found.tokens.values() if token.accessor != ANONYMOUS_ID)
        assert (initial.policies, initial.secret_hash, initial.secret) == (
            [MANAGEMENT_ID],
            secret_hash(INITIAL),
            kept,
        )
        assert found.indexes[acl_rows.BOOTSTRAP] == initial.create_index
        node.apply(AclChange(found.last_index, deletes=[row_id(TOKENS, initial.accessor)]))


@pytest.mark.parametrize(
    "expiry", [{"lifetime_ns": 90 * SECOND_NS}, {"expires_ns": 1_090 * SECOND_NS}]
)
def test_leader_deletes_a_token_when_it_expires(
    make_node: Callable[..., Node], expiry: dict[str, int]
) -> None:
    node = make_node(enabled="true")
    settle(node)
    node.put(token(**expiry))
    node.put(msgspec.structs.replace(token(), accessor="1" * 36, secret_hash=secret_hash("other")))
    node.now_ns += 90 * SECOND_NS - 1
    assert node.maintenance.due() is None
    node.now_ns += 1
    assert node.maintenance.due() == ReapTokens()
    before = len(node.proposed)
    settle(node)
    assert node.proposed[before:] == [ReapTokens()]
    assert set(node.acl().tokens) == {ANONYMOUS_ID, "1" * 36}


def test_leader_with_a_wrong_clock_deletes_no_tokens(make_node: Callable[..., Node]) -> None:
    """Deletion is permanent, so it waits until a majority agrees on the time."""
    node = make_node(enabled="true")
    settle(node)
    node.put(token(lifetime_ns=90 * SECOND_NS))
    node.now_ns += 1_000 * SECOND_NS
    node.clock_agrees = False
    assert node.maintenance.due() is None
    node.clock_agrees = True
    assert node.maintenance.due() == ReapTokens()


def test_tokens_are_not_read_while_the_acl_is_unchanged(make_node: Callable[..., Node]) -> None:
    """This keeps the cost of a pass independent of the number of tokens."""
    node = make_node(enabled="true")
    settle(node)
    statements: list[str] = []
    node.maintenance._state.tables(
        lambda connection: connection.set_trace_callback(statements.append)
    )
    assert node.maintenance.due() is None
    assert "table_indexes" in str(statements)
    assert "acl_records" not in str(statements)
    node.maintenance._state.close()


def test_a_failed_proposal_is_retried(make_node: Callable[..., Node]) -> None:
    node = make_node(enabled="true")
    node.failing = 3
    settle(node)
    assert (node.failing, len(node.proposed)) == (0, 1)


@pytest.mark.parametrize("leads", [True, False])
def test_node_is_not_ready_until_the_builtin_acl_records_exist(
    make_node: Callable[..., Node], leads: bool
) -> None:
    """Without these records, the node would deny every request."""
    node = make_node(enabled="true", initial_management=INITIAL)
    node.leads = leads
    assert node.told == [acl_maintenance.WAITING]
    if not leads:
        passes = iter(range(5))
        run(node, lambda: next(passes, None) is None)
        assert (node.told, node.proposed) == ([acl_maintenance.WAITING], [])
        node.apply(node.maintenance.due())  # by the leader
    run(node, lambda: len(node.told) > 1)
    assert node.told == [acl_maintenance.WAITING, ""]
    found, _ = node.reader.tables(
        lambda connection: acl_rows.find_token(connection, secret_hash(INITIAL))
    )
    assert found is not None


def test_follower_with_acl_on_gets_ready_while_the_leader_has_it_off(
    make_node: Callable[..., Node],
) -> None:
    """A rolling restart reaches the leader last, so followers can't wait for its ACL records."""
    node = make_node(enabled="true")
    node.leads = False
    run(node, lambda: len(node.told) > 1)
    assert (node.told, node.proposed) == ([acl_maintenance.WAITING, ""], [])


def test_node_is_ready_at_once_if_its_state_has_the_acl_records(
    make_node: Callable[..., Node],
) -> None:
    """Expired tokens that await deletion don't delay readiness."""
    node = make_node(enabled="true")
    settle(node)
    node.put(token(lifetime_ns=SECOND_NS))
    node.now_ns += 2 * SECOND_NS
    node.leads = False
    node.restart()
    run(node, lambda: len(node.told) > 1)
    assert node.told == [acl_maintenance.WAITING, ""]


def test_tightened_settings_create_no_token_until_the_cluster_enables_acls(
    make_node: Callable[..., Node],
) -> None:
    """The node doesn't report that it's waiting for tokens either."""
    node = make_node(enabled="true", initial_management=INITIAL)
    node.apply(SwitchAcl(enabled=False, denies=False))
    node.log.put("acl-settings", b"0")
    node.restart()
    polls = iter(range(100, -1, -1))
    run(node, lambda: not next(polls))
    assert (node.switch.enabled, node.told, node.acl().tokens) == (True, [], {})
    node.apply(SwitchAcl(enabled=True))
    node.switch.refresh()
    run(node, lambda: any(token.secret == INITIAL for token in node.acl().tokens.values()))
