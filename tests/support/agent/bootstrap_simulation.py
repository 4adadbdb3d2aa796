"""A deterministic simulation of cluster bootstrap through DNS discovery.

A single seeded generator decides when requests are delivered or dropped, which nodes crash, and
what DNS returns. Nothing depends on a clock.
"""

import asyncio
from collections.abc import Collection
from dataclasses import dataclass, field
from random import Random

from service.agent.membership.bootstrap import Bootstrap, NotAMember, Search
from service.agent.membership.identity import FORMAT, Cluster, Identity

NAME = "nodes:8300"


@dataclass
class Disk:
    """The node state that survives a crash."""

    incarnation: str
    proposed: list[str] = field(default_factory=list)
    record: Cluster | None = None


@dataclass
class Pod:
    """A node that gets a new address on every start, often one that another node used before.

    :ivar cached: the node's cached DNS response.
    :ivar outside: the ID of the cluster that the node last tried to join.
    """

    name: str
    disk: Disk
    address: str = ""
    node: Bootstrap | None = None
    task: asyncio.Task[None] | None = None
    cached: list[str] = field(default_factory=list)
    outside: str = ""


@dataclass
class _Request:
    address: str
    done: asyncio.Future[tuple[int, bytes]]
    response: tuple[int, bytes] | None = None


class World:
    """The simulated pods, network, and DNS.

    :param wiping: whether a crash may also wipe the disk.
    :ivar stored: every cluster record ever persisted, with the disk it was written to.
    """

    def __init__(self, random: Random, size: int, expect: int, *, wiping: bool) -> None:
        self.pods = [Pod(f"n{number}", Disk(f"n{number}-0")) for number in range(size)]
        self.stored: list[tuple[Disk, Cluster]] = []
        self._random = random
        self._expect = expect
        self._wiping = wiping
        self._requests: list[_Request] = []
        self._steps = 0

    async def step(self, *, calm: bool) -> None:
        """Simulate one event. If ``calm`` is true, inject no faults and keep DNS accurate."""
        self._steps += 1
        for _ in range(3):
            await asyncio.sleep(0)
        pod = self._random.choice(self.pods)
        rng = self._random.random()
        if pod.node is None:
            if calm or rng < 0.5:
                self._start(pod)
        elif not calm and rng < 0.02:
            await self._crash(pod)
            if self._wiping and self._random.random() < 0.5:
                pod.disk = Disk(f"{pod.name}-{self._steps}")
                pod.outside = ""
        elif rng < 0.15:
            pod.cached = [pod.address for pod in self.pods if pod.node]
            if not calm and self._random.random() < 0.7:
                size = self._random.choice((0, self._expect, self._expect, len(pod.cached) - 1))
                pod.cached = self._random.sample(pod.cached, min(size, len(pod.cached)))
        elif self._requests:
            await self._advance(self._random.choice(self._requests), lossy=not calm)

    async def close(self) -> None:
        """Stop all nodes."""
        for pod in self.pods:
            await self._crash(pod)

    def _start(self, pod: Pod) -> None:
        used = {other.address for other in self.pods if other.node}
        addresses = [f"10.0.0.{number}:8300" for number in range(len(self.pods) + 2)]
        pod.address = self._random.choice([address for address in addresses if address not in used])
        disk = pod.disk

        async def resolve() -> list[str]:
            if not pod.cached:
                raise OSError("NXDOMAIN")
            return pod.cached

        def keep(names: Collection[str]) -> None:
            disk.proposed = list(names)

        search = Search(NAME, self._expect, pod.address, resolve, disk.proposed, keep)
        identity = Identity(FORMAT, pod.name, disk.incarnation)
        pod.node = Bootstrap(identity, (), disk.record, self._call, search=search)
        pod.task = None if disk.record else asyncio.create_task(self._run(pod, pod.node))

    async def _crash(self, pod: Pod) -> None:
        if pod.task is not None:
            pod.task.cancel()
            await asyncio.gather(pod.task, return_exceptions=True)
        pod.node = pod.task = None

    async def _run(self, pod: Pod, node: Bootstrap) -> None:
        while isinstance(found := await node.find(), NotAMember):
            pod.outside = found.cluster_id
        await asyncio.sleep(0)  # a crash here loses the record
        pod.disk.record = node.cluster = found
        self.stored.append((pod.disk, found))

    async def _call(
        self, address: str, _path: str, _body: bytes, _seconds: float
    ) -> tuple[int, bytes]:
        request = _Request(address, asyncio.get_running_loop().create_future())
        self._requests.append(request)
        return await request.done

    async def _advance(self, request: _Request, *, lossy: bool) -> None:
        """Deliver a request, or its response on the second call. Either can be dropped."""
        node = next((p.node for p in self.pods if p.node and p.address == request.address), None)
        is_lost = lossy and self._random.random() < 0.03
        if request.response is None and node is not None and not is_lost:
            request.response = await node.handle_peer(b"")
            return
        self._requests.remove(request)
        if request.done.done():
            return
        if request.response is None or is_lost:
            request.done.set_exception(TimeoutError())
        else:
            request.done.set_result(request.response)
