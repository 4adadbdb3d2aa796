"""Sends inputs to a cluster over concurrent connections and records the responses."""

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from time import monotonic

import requests

from raft.core.messages import ProposeRequest
from raft.transport.codec import encode
from raft.transport.http_server import MESSAGES_PATH
from tests.support.cluster import Cluster
from tests.support.polling import wait_until
from tests.tools.fuzz.connection import Connection
from tests.tools.fuzz.inputs import ARCHIVE, COMMAND, HTTP, LEADER, PEER, Facts, Input

ANSWER_SECONDS = 60.0
ALONE_SECONDS = 0.3
"""The timeout for requests that may never get a response."""
SLOW_SECONDS = 30.0
"""Slower responses count as errors, since neither an election nor a busy machine explains them."""
LOOK_SECONDS = 0.2
CONNECTIONS = {HTTP: 12, ARCHIVE: 1, COMMAND: 4, PEER: 3}
"""How many connections take inputs from one queue. There is a queue for each kind and node."""
COMMANDS_AT_ONCE = 16
LATEST = 400
"""How many recent inputs to retain as suspects in case a node crashes."""
_INTERNAL = b"internal error"


@dataclass
class BatchResult:
    """The results of a batch.

    :ivar answers: response counts by input kind and status. Status 0 means no response.
    :ivar noted: nonfatal errors, each with the first input that caused it.
    """

    answers: Counter[tuple[str, int]] = field(default_factory=Counter)
    noted: dict[str, Input] = field(default_factory=dict)

    def add(self, input_: Input, status: int, body: bytes, seconds: float) -> None:
        """Record a response."""
        self.answers[input_.kind, status] += 1
        if _INTERNAL in body:
            self.noted.setdefault(f"a {input_.kind} input was answered {status} {body!r}", input_)
        elif seconds > SLOW_SECONDS:
            self.noted.setdefault(f"a {input_.kind} input was answered {status}, but late", input_)


class Sender:
    """Sends batches to one cluster.

    :param look: returns the current placeholder values.
    :param lives: returns whether all nodes are running. If not, the rest of the batch is skipped.
    :ivar latest: the most recently sent inputs.
    """

    def __init__(
        self, cluster: Cluster, look: Callable[[], Facts | None], lives: Callable[[], bool]
    ) -> None:
        self._clients = [int(node.url.rpartition(":")[2]) for node in cluster.nodes]
        self._peers = [int(node.peer.rpartition(":")[2]) for node in cluster.nodes]
        self._look = look
        self._lives = lives
        self._contexts = count(2**40)
        self._stopped = False
        self.latest: deque[Input] = deque(maxlen=LATEST)

    def send(self, inputs: Sequence[Input]) -> BatchResult:
        """Send all inputs, in no particular order."""
        return asyncio.run(self._send(inputs))

    async def _send(self, inputs: Sequence[Input]) -> BatchResult:
        self._facts: Facts = wait_until(self._look, "a leader is known")
        self._stopped = False
        sent = BatchResult()
        queues: dict[tuple[str, int], deque[Input]] = {}
        for input_ in inputs:
            queues.setdefault((input_.kind, input_.node), deque()).append(input_)
        work = []
        for (kind, _), queue in queues.items():
            work += [self._work(queue, sent) for _ in range(CONNECTIONS[kind])]
        watching = asyncio.create_task(self._watch())
        try:
            await asyncio.gather(*work)
        finally:
            watching.cancel()
        return sent

    async def _watch(self) -> None:
        """Watch for leader changes and node crashes."""
        while not self._stopped:
            await asyncio.sleep(LOOK_SECONDS)
            self._stopped = not self._lives()
            with suppress(requests.RequestException, LookupError):
                found = await asyncio.to_thread(self._look)
                self._facts = found or self._facts

    async def _work(self, queue: deque[Input], sent: BatchResult) -> None:
        """Drain a queue over one connection, reconnecting when the leader changes."""
        while queue and not self._stopped:
            first = queue[0]
            leader = self._facts.leader
            ports = self._clients if first.kind in {HTTP, ARCHIVE} else self._peers
            connection = Connection(ports[leader if first.node == LEADER else first.node])
            while queue and not self._stopped:
                if first.node == LEADER and leader != self._facts.leader:
                    break
                await self._send_next(queue, connection, sent)
            connection.close()

    async def _send_next(
        self, queue: deque[Input], connection: Connection, sent: BatchResult
    ) -> None:
        count = min(len(queue), COMMANDS_AT_ONCE if queue[0].kind == COMMAND else 1)
        taken = [queue.popleft() for _ in range(count)]
        self.latest.extend(taken)
        first = taken[0]
        began = monotonic()
        data = self._proposal(taken) if first.kind == COMMAND else self._facts.fill(first.data)
        seconds = ALONE_SECONDS if first.alone else ANSWER_SECONDS
        status, body = await connection.ask(data, seconds, alone=first.alone)
        for input_ in taken:
            sent.add(input_, status, body, monotonic() - began)

    def _proposal(self, commands: Sequence[Input]) -> bytes:
        """Encode commands as a follower would forward them.

        Each gets its own message, so that a rejected command doesn't affect the others.
        """
        facts = self._facts
        leader = facts.node_ids[facts.leader]
        follower = facts.node_ids[facts.leader - 1]
        messages = []
        for command in commands:
            context = next(self._contexts)
            messages.append(ProposeRequest(follower, leader, facts.term, context, (command.data,)))
        body = encode(facts.cluster_id, messages)
        head = f"POST {MESSAGES_PATH} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n"
        return head.encode() + body
