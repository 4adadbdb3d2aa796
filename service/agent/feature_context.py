"""The interface through which features add tasks, request handlers, and metrics to the agent.

Each feature defines ``register(context)`` in its ``tasks.py`` and lists it in
``service/features/tasks.py``. The agent calls it once, before Raft starts. Feature callbacks run on
the event loop and must not block.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Coroutine
from contextlib import ExitStack
from dataclasses import dataclass, field
from sqlite3 import Connection
from typing import Any, TypeVar

import msgspec

from raft.errors import NodeStopped
from raft.runtime.server import RaftServer
from raft.transport.http_response import SyncRoute
from service.agent.node_context import NodeContext
from service.agent.reloading import SettingsReloader
from service.agent.tasks.leader_loop import Step, repeat_on_leader
from service.domain.codec import encode
from service.domain.commands import Command
from service.domain.levels import BASELINE
from service.ipc.feature_requests import Handlers
from service.settings import Settings
from service.store.changes import Changes
from service.store.reader import Reader

Result = TypeVar("Result")
Request = TypeVar("Request", bound=msgspec.Struct)
Task = Callable[[], Coroutine[Any, Any, None]]


@dataclass
class Registrations:
    """The tasks, request handlers, metrics, and status fields that features have registered."""

    tasks: list[Task] = field(default_factory=list)
    permanent_tasks: list[Task] = field(default_factory=list)
    handlers: Handlers = field(default_factory=Handlers)
    peer_routes: dict[str, SyncRoute] = field(default_factory=dict)
    metrics: list[Callable[[], dict[str, float]]] = field(default_factory=list)
    reports: list[Callable[[], dict[str, Any]]] = field(default_factory=list)

    def collect_metrics(self) -> dict[str, float]:
        """Return the current value of every feature metric, by name."""
        return {name: value for read in self.metrics for name, value in read().items()}

    def report(self) -> dict[str, Any]:
        """Return the fields that features add to the node's status report."""
        return {name: value for read in self.reports for name, value in read().items()}


class FeatureContext:
    """The agent API that's passed to each feature's ``register`` function.

    :param state: a reader for the local state. The caller is responsible for closing it.
    :ivar node: this node's identity and status.
    """

    def __init__(
        self,
        node: NodeContext,
        reloading: SettingsReloader,
        state: Reader,
        registrations: Registrations,
    ) -> None:
        self.node = node
        self._reloader = reloading
        self._state = state
        self._registrations = registrations

    # --- for ``register``

    def add_leader_task(
        self,
        step: Step,
        *,
        purpose: str,
        interval_seconds: float,
        level: int = BASELINE,
        tables: Collection[str] = (),
    ) -> None:
        """Call ``step`` periodically while this node is the leader, starting on election.

        Failures are logged and retried.

        :param step: does any pending work, and optionally returns the seconds until its next call.
        :param purpose: completes the log message "leader failed to ...".
        :param interval_seconds: the maximum time between calls.
        :param level: the minimum cluster feature level at which the task runs.
        :param tables: tables whose changes trigger an early call (``Changes.tables``).
        """

        async def run() -> None:
            if (server := self.node.running) is None:
                return
            loop = asyncio.get_running_loop()
            machine = self.node.machine
            wakeup = asyncio.Event()
            watched_tables = frozenset(tables)

            def on_changes(changes: Changes) -> None:
                if not wakeup.is_set() and (
                    changes.everything or not watched_tables.isdisjoint(changes.tables)
                ):
                    loop.call_soon_threadsafe(wakeup.set)

            with ExitStack() as stack:
                stack.callback(server.observe(lambda _: wakeup.set()))
                if watched_tables:
                    machine.listeners.append(on_changes)
                    stack.callback(machine.listeners.remove, on_changes)
                await repeat_on_leader(
                    server,
                    step,
                    purpose=purpose,
                    interval_seconds=interval_seconds,
                    is_allowed=lambda: (
                        machine.store.level >= level and not machine.store.is_outvoted
                    ),
                    wakeup=wakeup,
                )

        self.add_task(run)

    def add_task(self, run: Task, *, permanent: bool = False) -> None:
        """Register a background task that runs on both leaders and followers.

        The task starts whenever the Raft server starts, and is canceled after it stops. If it
        raises, the node reports a warning and an alert fires, so catch any errors you can retry.

        :param permanent: start the task only once, and run it until the process exits.
        """
        registrations = self._registrations
        (registrations.permanent_tasks if permanent else registrations.tasks).append(run)

    def add_worker_handler(
        self, kind: type[Request], handler: Callable[[Request], Awaitable[Any]]
    ) -> None:
        """Register the handler for one type of web worker request.

        It may be called before the cluster has formed. See :mod:`service.ipc.feature_requests`.
        """
        self._registrations.handlers.add(kind, handler)

    def add_peer_route(self, path: str, route: SyncRoute) -> None:
        """Register an HTTP handler on the peer port. With TLS, only members can call it."""
        self._registrations.peer_routes[path] = route

    def add_metrics(self, read: Callable[[], dict[str, float]]) -> None:
        """Register a function that returns values for ``/metrics``, by their metric names."""
        self._registrations.metrics.append(read)

    def add_report(self, read: Callable[[], dict[str, Any]]) -> None:
        """Register a function that supplies fields of :class:`service.ipc.report.NodeReport`."""
        self._registrations.reports.append(read)

    # --- for tasks and handlers

    @property
    def settings(self) -> Settings:
        """The node's settings, as of the last successful reload."""
        return self._reloader.settings

    @property
    def server(self) -> RaftServer:
        """The Raft server.

        :raises NodeStopped: if Raft isn't running on this node.
        """
        if self.node.server is None:
            raise NodeStopped("this node is not an active cluster member")
        return self.node.server

    def read(self, query: Callable[[Connection], Result]) -> Result:
        """Run a short query on this node's state, in one transaction.

        :raises StateUnreadable: if the state can't be read.
        """
        return self._state.tables(query)[0]

    async def propose(self, *commands: Command) -> tuple[bytes, ...]:
        """Replicate commands, and return their results (:mod:`service.domain.results`).

        :raises RaftError: if the commands were rejected, or when their outcome is unknown.
        """
        return await self.server.propose([encode(command) for command in commands])

    async def call_feature(self, request: msgspec.Struct) -> Any:
        """Call another feature's handler (see :meth:`add_worker_handler`) and return its response.

        :raises LookupError: if no feature handles this request type.
        """
        if (handler := self._registrations.handlers.find(type(request))) is None:
            raise LookupError(f"no feature handles {type(request).__name__}")
        return await handler(request)

    def clock_agrees(self) -> bool:
        """Return whether this node's clock is known to agree with a majority of the voters.

        Tasks that compare stored timestamps with the clock must not act while this is False.
        """
        return self.node.clock_agrees()


Register = Callable[[FeatureContext], None]
