"""Agent tasks that store instance reports, expire them, and share them with other nodes."""

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from sqlite3 import Connection

from raft.errors import NotLeader
from service.agent.feature_context import FeatureContext
from service.errors import StateUnreadable
from service.features.history import past
from service.features.instances import peers, recovery, samples
from service.features.instances.model import (
    Entry,
    Process,
    ReportId,
    ShutdownsRequest,
    Store,
    Survey,
    SurveyRequest,
)
from service.features.instances.onsets import Onsets
from service.features.instances.states import (
    LOST,
    REJECTED,
    STATES,
    UNHEALTHY,
    ClusterReports,
    Revisions,
    prefix_ranges,
)
from service.features.instances.table import SHARDS, SHUTDOWNS_MAX, Key, Table

log = logging.getLogger(__name__)

TICK_SECONDS = 1.0
SWEEP_SECONDS = 5.0
SILENT_SECONDS = 15.0
"""After this long without a report, check whether the process has switched to another node."""
BROADCAST_INTERVAL_SECONDS = 0.2
SWEEP_BATCH_SIZE = 2_000
SAMPLE_SECONDS = 20.0
"""Must be shorter than the time a node retains an exited process's final report."""


def register(context: FeatureContext) -> None:
    """Register the request handlers, background tasks, and metrics for instance reports."""
    registry = InstanceRegistry(context)
    context.add_worker_handler(Store, registry.store)
    context.add_worker_handler(SurveyRequest, lambda _: registry.peers.survey())
    context.add_worker_handler(ShutdownsRequest, registry.shutdowns)
    context.add_worker_handler(samples.SamplesRequest, registry.day)
    context.add_peer_route(peers.PATH, registry.peers.handle_peer)
    for task in (registry.run_clock_loop, registry.run_sweep_loop, registry.run_broadcast_loop):
        context.add_task(task, permanent=True)
    context.add_task(registry.run_sample_loop)
    context.add_metrics(registry.numbers)


async def collect_reports(context: FeatureContext) -> ClusterReports:
    """Collect and merge the reports from all nodes, for use by other features' tasks."""
    return await _merge_survey(await context.call_feature(SurveyRequest()))


async def _merge_survey(survey: Survey) -> ClusterReports:
    view = ClusterReports(survey.unreachable)
    for page in survey.pages:
        view.add(page)
        await asyncio.sleep(0)
    view.finish()
    return view


class InstanceRegistry:
    """Stores the reports sent to this node and shares them with its peers.

    All methods run on the event loop thread.

    :param clock: returns the time in seconds.
    """

    def __init__(
        self, context: FeatureContext, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._context = context
        self._table = Table(clock)
        self.peers = peers.Peers(context.node, self._table)
        self._shutdowns: list[ReportId] = []
        self._has_shutdowns = asyncio.Event()
        self._has_records = asyncio.Event()
        self._last_swept: tuple[int, int] | None = None  # (table version, state index)
        self._state_counts: Counter[str] = Counter()
        self._rejected_count = 0
        self._samples = samples.Samples()

    def numbers(self) -> dict[str, float]:
        """Return metrics for rejected reports and for process states as of the last sweep."""
        names = *STATES, UNHEALTHY
        states = {f"client_processes_{name}": float(self._state_counts[name]) for name in names}
        return states | {"client_reports_refused_total": self._rejected_count}

    async def store(self, request: Store) -> list[bool]:
        """Store client entries, and return whether each one fit in its memory quota.

        :raises NotLeader: if no leader is known. This node may be partitioned, so its clients
            should report to another one.
        """
        is_listening = self._is_listening()
        # Accept shutdown reports even without a leader. An exiting process won't wait for an
        # election to retry, so it would otherwise appear lost.
        entries = [entry for entry in request.entries if is_listening or _is_shutdown(entry)]
        stored = [self._table.store(entry) for entry in entries]
        self._has_records.set()
        for entry, is_stored in zip(entries, stored, strict=True):
            if isinstance(entry, Process):
                self._rejected_count += not is_stored
                if entry.report.goodbye and len(self._shutdowns) < SHUTDOWNS_MAX:
                    self._shutdowns.append(entry.report_id)
                    self._has_shutdowns.set()
        if not is_listening:
            raise NotLeader(None)
        return stored

    async def shutdowns(self, request: ShutdownsRequest) -> set[bytes]:
        """Return the requested processes that reported a graceful shutdown to any node."""
        return await self.peers.ended(request.processes)

    async def run_clock_loop(self) -> None:
        """Once a second, advance the clock that measures how long clients have been silent."""
        while await self._has_records.wait():
            self.tick()
            await asyncio.sleep(TICK_SECONDS)

    def tick(self) -> None:
        """Advance the clock that measures clients' silence. It stops while no leader is known."""
        self._table.heard.tick(is_listening=self._is_listening())

    async def run_broadcast_loop(self) -> None:
        """Broadcast graceful shutdowns to the other nodes as they're reported."""
        async with asyncio.TaskGroup() as task_group:
            while await self._has_shutdowns.wait():
                self._has_shutdowns.clear()
                # Send in a separate task so that an unresponsive peer can't delay the next batch.
                task_group.create_task(self.broadcast_shutdowns())
                await asyncio.sleep(BROADCAST_INTERVAL_SECONDS)

    async def broadcast_shutdowns(self) -> None:
        """Notify the other nodes of the graceful shutdowns since the last call."""
        shutdowns, self._shutdowns = self._shutdowns, []
        await self.peers.reconcile(shutdowns=shutdowns)

    async def day(self, request: samples.SamplesRequest) -> samples.Day:
        """Return this node's samples of an application."""
        return self._samples.day(request.prefix)

    async def run_sample_loop(self) -> None:
        """Sample periodically. Every node does this, so samples survive without replication."""
        while True:
            await asyncio.sleep(SAMPLE_SECONDS)
            await self.sample()

    async def sample(self) -> None:
        """Count the cluster's healthy and failing instances, and cache their failure onsets."""
        if not self._is_listening():  # instances can't report, so the records are old
            return
        view = await _merge_survey(await self.peers.survey())
        self._table.set_startup_crashes(view.startup_crashes)
        for latest in await asyncio.to_thread(recovery.obsolete, view):
            self._table.forget(latest.process.report_id)
        counts = await asyncio.to_thread(samples.count, view)
        self._table.cached_onsets = await asyncio.to_thread(lambda: Onsets(view).to_cache())
        self._samples.add(view.now_ms, counts, is_complete=not view.unreachable)

    async def run_sweep_loop(self) -> None:
        """Every few seconds, remove outdated client records and update the metrics."""
        while await self._has_records.wait():
            await asyncio.sleep(SWEEP_SECONDS)
            await self.sweep()

    async def sweep(self) -> None:
        """Remove expired and superseded entries, and update the metrics.

        The scan is skipped if every client is reporting on time and nothing has changed.
        """
        table = self._table
        table.sweep_shutdowns()
        if (silence := table.longest_silence()) is None:
            self._state_counts.clear()
            self._has_records.clear()
            return
        try:
            all_reporting = silence < SILENT_SECONDS
            versions = (
                (table.version, self._context.read(past.current_index)) if all_reporting else None
            )
            if versions is None or versions != self._last_swept:
                await self._sweep_all()
                self._last_swept = versions
        except (StateUnreadable, TimeoutError) as error:
            log.debug("failed to update instance metrics: %s", error)

    async def _sweep_all(self) -> None:
        table = self._table
        silent = []
        processes: list[Process] = []
        listening_time = table.heard()
        count_at_last_yield = 0
        for shard in range(SHARDS):
            remaining = table.sweep(shard)
            processes += [entry for entry in remaining if not entry.report.gate]
            silent += [
                entry.report_id
                for entry in remaining
                if listening_time - entry.heard_at >= SILENT_SECONDS and not entry.report.goodbye
            ]
            if len(processes) >= count_at_last_yield + SWEEP_BATCH_SIZE:
                count_at_last_yield = len(processes)
                await asyncio.sleep(0)
        if silent:
            await self.peers.reconcile(silent=silent)
        count = partial(
            _count_states,
            processes,
            table.startup_crashes,
            listening_time,
            self._context.node.cluster_id,
        )
        # Use a thread, since finding the last change to a large prefix would block the event loop.
        self._state_counts = await asyncio.to_thread(self._context.read, count)

    def _is_listening(self) -> bool:
        server = self._context.node.running
        return server is not None and server.leader is not None


def _is_shutdown(entry: Entry) -> bool:
    return isinstance(entry, Process) and entry.report.goodbye


def _count_states(
    processes: list[Process],
    startup_crashes: set[Key],
    listening_time: float,
    cluster: str,
    connection: Connection,
) -> Counter[str]:
    revisions = Revisions(connection, cluster)
    distinct = {entry.report.prefixes for entry in processes}
    last_changes = {
        prefixes: revisions.last_change(prefix_ranges(prefixes)) for prefixes in distinct
    }
    counts: Counter[str] = Counter()
    for entry in processes:
        state = revisions.state(
            entry.report, listening_time - entry.heard_at, last_changes[entry.report.prefixes]
        )
        if entry.report.unregistered:
            if (entry.accessor, entry.id) in startup_crashes:
                state = LOST
            elif state != REJECTED:  # a rejected value deserves an alert, whoever rejects it
                continue
        counts[state] += 1
        counts[UNHEALTHY] += entry.report.is_failing and state != LOST
    return counts
