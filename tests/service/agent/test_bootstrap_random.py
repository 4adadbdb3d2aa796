"""Cluster bootstrap under random delays, message loss, crashes, and disk wipes."""

import asyncio
import random
from collections import Counter
from dataclasses import dataclass

import pytest

from kvorum.addresses import Address
from service.agent.membership import bootstrap
from service.agent.membership.bootstrap import Bootstrap, NotAMember
from service.agent.membership.identity import FORMAT, Cluster, Identity
from service.settings.addresses import Member

pytestmark = pytest.mark.slow

SEEDS = 150
STEPS = 400


@dataclass
class Request:
    """An in-flight request."""

    address: str
    answered: asyncio.Future[tuple[int, bytes]]
    answer: tuple[int, bytes] | None = None


@dataclass
class Process:
    """A simulated node. ``incarnation`` and ``record`` represent its disk."""

    name: str
    incarnation: str
    record: Cluster | None = None
    node: Bootstrap | None = None
    task: asyncio.Task[None] | None = None


class World:
    """A simulated network that reorders, delays, and drops requests and responses."""

    def __init__(self, random_: random.Random, names: list[str], *, wiping: bool) -> None:
        self._random = random_
        self._wiping = wiping
        self._requests: list[Request] = []
        self._members = [Member(name, Address(name, 8300)) for name in names]
        self.processes = {name: Process(name, f"{name}-0") for name in names}
        self.kept: list[tuple[str, Cluster]] = []
        self._incarnations = 0

    async def call(
        self, address: str, _path: str, _body: bytes, _seconds: float
    ) -> tuple[int, bytes]:
        """Queue a request from a node."""
        request = Request(address, asyncio.get_running_loop().create_future())
        self._requests.append(request)
        return await request.answered

    def start(self, process: Process) -> None:
        """Start a node from the contents of its disk."""
        identity = Identity(FORMAT, process.name, process.incarnation)
        process.node = Bootstrap(identity, self._members, process.record, self.call)
        process.task = (
            asyncio.create_task(self._run(process, process.node))
            if process.record is None
            else None
        )

    async def crash(self, process: Process) -> None:
        """Kill a node without wiping its disk."""
        if process.task is not None:
            process.task.cancel()
            await asyncio.gather(process.task, return_exceptions=True)
        process.node = process.task = None

    async def _run(self, process: Process, node: Bootstrap) -> None:
        cluster = await node.find()
        if isinstance(cluster, NotAMember):
            return  # it would have to be added
        await asyncio.sleep(0)  # a crash here loses the record
        process.record = cluster
        self.kept.append((process.incarnation, cluster))
        node.cluster = cluster

    async def step(self, *, calm: bool) -> None:
        """Simulate one random event."""
        for _ in range(3):
            await asyncio.sleep(0)
        process = self._random.choice(list(self.processes.values()))
        rng = self._random.random()
        if process.node is None:
            if calm or rng < 0.3:
                self.start(process)
        elif not calm and rng < 0.03:
            await self.crash(process)
            if self._wiping and self._random.random() < 0.3:
                self._incarnations += 1
                process.incarnation = f"{process.name}-{self._incarnations}"
                process.record = None
        elif self._requests:
            await self._advance(self._random.choice(self._requests), lossy=not calm)

    async def _advance(self, request: Request, *, lossy: bool) -> None:
        """Deliver a request, or its response if it was already handled. Either may fail."""
        if request.answered.done():
            self._requests.remove(request)
            return
        node = self.processes[request.address.partition(":")[0]].node
        if (
            request.answer is None
            and node is not None
            and not (lossy and self._random.random() < 0.2)
        ):
            request.answer = await node.handle_peer(b"")
            return
        self._requests.remove(request)
        if request.answer is None or (lossy and self._random.random() < 0.2):
            request.answered.set_exception(ConnectionResetError())
        else:
            request.answered.set_result(request.answer)

    async def close(self) -> None:
        for process in self.processes.values():
            await self.crash(process)


async def _scenario(seed: int, *, wiping: bool) -> World:
    random_ = random.Random(seed)
    world = World(
        random_, [f"n{number}" for number in range(1, random_.randint(2, 5) + 1)], wiping=wiping
    )
    for _ in range(STEPS):
        await world.step(calm=False)
    for _ in range(2 * STEPS if wiping else 20 * STEPS):
        if all(process.record is not None for process in world.processes.values()):
            break
        await world.step(calm=True)
    await world.close()
    return world


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bootstrap, "INTERVAL_SECONDS", 0)


def test_all_members_agree_on_one_cluster_despite_faults() -> None:
    """Once the faults stop, all members have the same cluster record, and none ever had another."""
    for seed in range(SEEDS):
        world = asyncio.run(_scenario(seed, wiping=False))
        assert all(process.record is not None for process in world.processes.values()), (
            f"seed {seed}: not everybody belongs to the cluster"
        )
        assert len({record.cluster_id for _, record in world.kept}) == 1, (
            f"seed {seed}: {world.kept}"
        )


def test_no_data_directory_joins_two_clusters_despite_disk_wipes() -> None:
    """No incarnation stores two cluster records, and at most one cluster has a majority."""
    wiped = 0
    for seed in range(SEEDS):
        world = asyncio.run(_scenario(seed, wiping=True))
        incarnations = [incarnation for incarnation, _ in world.kept]
        assert len(incarnations) == len(set(incarnations)), f"seed {seed}: {world.kept}"
        assert all(record.member(incarnation) for incarnation, record in world.kept), (
            f"seed {seed}: {world.kept}"
        )
        present = Counter(
            process.record.cluster_id
            for process in world.processes.values()
            if process.record is not None
        )
        assert sum(count > len(world.processes) // 2 for count in present.values()) <= 1, (
            f"seed {seed}: {present}"
        )
        wiped += len({record.cluster_id for _, record in world.kept}) > 1
    assert wiped > 0, "no schedule wiped a first member in time: the test proves nothing"
