"""Scheduling of features' leader tasks, and routing of worker requests to features."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from raft.errors import NotLeader
from raft.testing.servers import until
from service.agent.tasks import leader_loop
from service.domain.codec import stamp
from service.domain.commands import KvPut, RaiseLevel, SwitchAcl
from service.domain.levels import FEATURE_LEVEL, WRITABLE_LEVEL
from service.features.rollouts import tasks as rollout_tasks
from service.ipc import protocol
from service.ipc.feature_requests import wrap
from service.store.reader import Reader
from service.store.rows import acl as acl_rows
from tests.support.agent import fake_workers
from tests.support.agent.contexts import make_context
from tests.support.state_node import open_machine

NEVER_SECONDS = 1e6


class Leader:
    """A fake Raft server with a leader task that counts its steps.

    :ivar outcomes: What the next steps return or raise.
    """

    def __init__(self, directory: Path, initial_level: int) -> None:
        self.leads = True
        self.observers: list[Callable[[Any], None]] = []
        self.steps = 0
        self.outcomes: list[float | Exception] = []
        self.state = open_machine(directory, initial_level=initial_level)
        self.reader = Reader(directory)
        self.context, self.registered = make_context(self, self.state, self.reader)

    def observe(self, observer: Callable[[Any], None]) -> Callable[[], None]:
        """See :class:`raft.runtime.server.RaftServer`."""
        self.observers.append(observer)
        return lambda: self.observers.remove(observer)

    async def propose(self, commands: list[bytes]) -> None:
        """See :class:`raft.runtime.server.RaftServer`."""
        for command in commands:
            self.context.node.machine.apply([(self.state.applied_index + 1, 1, stamp(command, 1))])

    async def step(self) -> float | None:
        self.steps += 1
        outcome = self.outcomes.pop(0) if self.outcomes else None
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    async def has_made(self, steps: int) -> None:
        """Wait for this number of steps, and check that no further step follows."""
        await until(lambda: self.steps >= steps, f"{steps} steps")
        for _ in range(50):
            await asyncio.sleep(0)
        assert self.steps == steps

    @asynccontextmanager
    async def running(self, **options: Any) -> AsyncIterator[None]:
        """Run the task during the block. Afterward, the task must have removed its listeners."""
        options = {"interval_seconds": NEVER_SECONDS} | options
        self.context.add_leader_task(self.step, purpose="count", **options)
        task = asyncio.create_task(self.registered.tasks[0]())
        yield
        task.cancel()
        await asyncio.wait((task,))
        assert self.observers == self.context.node.machine.listeners == []


@pytest.fixture
def leader(tmp_path: Path, initial_level: int, monkeypatch: pytest.MonkeyPatch) -> Iterator[Leader]:
    """A leader at the first feature level."""
    monkeypatch.setattr(leader_loop, "WAKEUP_GAP_SECONDS", 0)
    made = Leader(tmp_path, initial_level)
    yield made
    made.reader.close()
    made.state.close()


async def test_a_task_starts_when_the_node_begins_to_lead(leader: Leader) -> None:
    """A new leader doesn't wait for the task's interval to elapse."""
    leader.leads = False
    async with leader.running():
        await leader.has_made(0)
        leader.leads = True
        leader.observers[0](None)
        await leader.has_made(1)


@pytest.mark.parametrize("initial_level", [6])
async def test_a_task_waits_for_its_feature_level(leader: Leader) -> None:
    """The task's tables may not exist at a lower level."""
    async with leader.running(level=FEATURE_LEVEL, interval_seconds=0):
        await leader.has_made(0)
        await leader.context.propose(RaiseLevel(FEATURE_LEVEL))
        await until(lambda: leader.steps, "a step")


@pytest.mark.parametrize("initial_level", [WRITABLE_LEVEL - 1])
async def test_rollouts_wait_for_the_writable_level(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An older level can't store everything that an evaluation finds."""
    monkeypatch.setattr(rollout_tasks.Driver, "step", leader.step)
    monkeypatch.setattr(rollout_tasks.isolation, "share_slots", lambda _: None)
    rollout_tasks.register(leader.context)
    async with leader.running(level=FEATURE_LEVEL):  # runs the first task that was registered
        await leader.has_made(0)
        await leader.context.propose(RaiseLevel(WRITABLE_LEVEL))
        leader.observers[0](None)
        await until(lambda: leader.steps, "an evaluation")


async def test_a_task_does_not_act_on_an_outvoted_state(leader: Leader) -> None:
    """For example, a backup would contain the wrong data."""
    leader.state.record_verdict(leader.state.generation, is_correct=False)
    async with leader.running():
        await leader.has_made(0)
        leader.state.record_verdict(leader.state.generation, is_correct=True)
        leader.observers[0](None)
        await leader.has_made(1)


async def test_a_task_wakes_when_its_table_changes(leader: Leader) -> None:
    """Other changes don't wake it."""
    async with leader.running(tables=[acl_rows.SWITCH]):
        await leader.has_made(1)
        await leader.context.propose(KvPut(b"k", b"v"))
        await leader.has_made(1)
        await leader.context.propose(SwitchAcl(enabled=False, denies=True, initial=True))
        await leader.has_made(2)
        assert leader.context.read(acl_rows.read_mode) == (False, True)


async def test_background_task_can_ask_to_run_again_sooner(leader: Leader) -> None:
    """The task returns the time until its next deadline, which may already have passed."""
    leader.outcomes = [0.001, 0, -5]
    async with leader.running():
        await leader.has_made(4)


async def test_background_task_is_retried_after_an_error(
    leader: Leader, caplog: pytest.LogCaptureFixture
) -> None:
    """A persistent error is logged once, and an unexpected one includes a traceback."""
    caplog.set_level("INFO", leader_loop.__name__)
    leader.outcomes = [NotLeader(), NotLeader(), KeyError("a bug")]
    async with leader.running(interval_seconds=0):
        await until(lambda: leader.steps > 3, "four steps")
    assert [record.levelname for record in caplog.records] == ["INFO", "ERROR"]
    assert "a bug" in caplog.text


class Divide(msgspec.Struct):
    """A request to a feature."""

    by: int


async def test_feature_handler_answers_worker_requests_and_survives_a_failure() -> None:
    """A request without an ID gets no response, and a failure doesn't affect other requests."""
    handled: list[int] = []

    async def divide(request: Divide) -> list[int]:
        handled.append(request.by)
        return [6 // request.by]

    with fake_workers.Node() as node:
        node.features.handlers.add(Divide, divide)
        for message in (wrap(Divide(1)), wrap(Divide(0), 1), wrap(Divide(2), 2)):
            node.ask(message)
        node.ask(protocol.FeatureRequest(3, "Unknown", b""))
        await until(lambda: len(node.worker.sent) >= 3, "three responses")
        assert handled == [1, 0, 2]
        assert node.worker.sent == [
            protocol.Failed([1], "unknown", "internal error; see this node's log"),
            protocol.FeatureResponse(2, msgspec.msgpack.encode([3])),
            protocol.Failed([3], "unknown", "internal error; see this node's log"),
        ]
