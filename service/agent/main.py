"""Creates and connects all parts of the agent. The agent is the process that communicates with the
other nodes through Raft and writes this node's state.

The agent starts in this order: it reads the settings, locks the data directory, opens the log and
the state, opens its sockets, forms or joins the cluster, and starts the Raft server. The agent
opens the socket for the workers before the cluster has formed, so that the workers can report why
the node is not ready.
"""

import asyncio
import logging
import os
import signal
import sys
from collections.abc import Coroutine
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import Any

from kvorum.errors import KvorumError
from raft.config import RaftConfig
from raft.errors import (
    ConfigInvalid,
    LogDiverged,
    RaftError,
    StorageCorrupt,
    StorageError,
    StorageFull,
)
from raft.storage.directory import DirectoryLock
from raft.storage.sqlite import SqliteLog
from raft.transport.http_server import HttpServer, not_attached
from raft.transport.limits import HttpLimits
from service.agent.certificates import Certificates
from service.agent.integrity import quarantine
from service.agent.integrity.full_disk import MIB, ROOM_BYTES, Space
from service.agent.integrity.repair import Repair, RepairRefused
from service.agent.machine import ObservedMachine
from service.agent.membership import bootstrap as formation
from service.agent.membership import changes as membership
from service.agent.membership import discovery as locator
from service.agent.membership import identity
from service.agent.membership.identity import Cluster, Identity
from service.agent.membership.joining import Joining
from service.agent.membership.removal import MemberView, check_disk
from service.agent.membership.shared_names import call_any
from service.agent.membership.trust import Trust
from service.agent.raft_lifecycle import DATA_DIRECTORY, LISTENER, Participation
from service.agent.reloading import Reloading
from service.agent.report import Reporter
from service.agent.stores import Stores, open_stores
from service.agent.tasks.acl_switch import AclSwitch
from service.agent.worker_requests import WorkerRequests
from service.errors import SettingsInvalid
from service.features.state import REGISTRY
from service.features.ui import survey
from service.ipc.worker_links import listen
from service.process import logs
from service.process.file_modes import keep_new_files_private, narrow
from service.process.gc_tuning import collect_less_often
from service.process.open_files import connections_that_fit
from service.settings import Settings, load
from service.settings.reloadable import REPORT_VARIABLE, Sources

log = logging.getLogger(__name__)

SWITCH_SECONDS = 0.0005
"""The time after which a thread must release the global interpreter lock if another thread waits
for it. With Python's default of 5 ms, the event loop could notice the end of a disk write 5 ms too
late.
"""
RESOLVER_THREADS = 32
"""The size of the event loop's thread pool, which resolves host names. With the default size, two
names that get no response from the name server would delay all other names.
"""


def main() -> int:
    """Run the agent until a signal or a failure stops it. The settings come from the environment.

    :returns: the exit code; ``docs/operations.md`` lists them.
    """
    import uvloop  # noqa: PLC0415 - only the process that runs the event loop needs it

    os.environ.setdefault("UV_THREADPOOL_SIZE", str(RESOLVER_THREADS))
    keep_new_files_private()
    try:
        settings = load(os.environ)
        sources = Sources.from_environ(os.environ)
        config = RaftConfig(**settings.raft_values)
    except (SettingsInvalid, ConfigInvalid) as error:
        logs.configure("info", "auto", os.environ.get("KVORUM_NAME", ""))
        log.error("the settings are invalid: %s", error)  # noqa: TRY400 - users need no traceback
        return 2
    logs.configure(settings.log_level, settings.log_format, settings.name)
    sys.setswitchinterval(SWITCH_SECONDS)
    _let_others_finish()
    collect_less_often()
    try:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            return runner.run(Agent(settings, config, sources).run())
    except KvorumError as error:
        log.error("the node can't start: %s", error)  # noqa: TRY400 - users need no traceback
        return error.exit_code
    except RaftError as error:
        log.error("the node can't start: %s", error)  # noqa: TRY400 - users need no traceback
        return DATA_DIRECTORY


def _let_others_finish() -> None:
    """Use the scheduling policy SCHED_BATCH for this process, so that its threads do not preempt
    other processes; see decision 29. If the kernel does not allow this policy, the process keeps
    its current policy.
    """
    if hasattr(os, "SCHED_BATCH"):
        with suppress(OSError):
            os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))


class Agent:
    """The agent of a node, from its start to its stop.

    :param sources: the sources from which a reload reads the settings.
    """

    def __init__(self, settings: Settings, config: RaftConfig, sources: Sources) -> None:
        self._settings = settings
        self._config = config
        self._stop = asyncio.Event()
        self._certificates = Certificates(settings)
        self._trust = Trust(settings, self._certificates.security)
        self._call = self._trust.calling(self._trust.revocation)
        self._space = Space(settings.data_dir)
        self._repair = Repair(settings, partial(call_any, self._call))
        self._reloading = Reloading(
            sources, settings, config, _report_descriptor(), self._stop.is_set
        )

    async def run(self) -> int:
        """Start the node, and take part in the cluster until a signal or a failure stops the node.

        :returns: the exit code.
        """
        settings = self._settings
        with DirectoryLock(settings.data_dir):
            narrow(settings.data_dir)
            stores = await self._open()
            me, machine = stores.identity, ObservedMachine(stores.state, settings.data_dir)
            limits = HttpLimits.for_config(self._config)
            http = HttpServer(
                settings.peer_bind,
                limits=replace(
                    limits, connections_max=connections_that_fit(limits.connections_max)
                ),
                security=self._certificates.security,
            )
            reporter = Reporter(me, machine, self._formation(stores), self._config.tick_ms)
            desk = WorkerRequests(
                machine,
                reporter.describe,
                lambda: reporter.waits_for,
                self._config.proposal_timeout_ms / 1000,
            )
            desk.configure(settings)
            surveyor = self._connect_reports(reporter, desk, http)
            self._acl = AclSwitch(settings, desk.switch_acl)
            desk.acl_may_differ = self._acl.look
            desk.reload = self._reloading.reload
            self._reloading.listeners.append(desk.configure)
            # Install the signal handlers before the socket opens, because the supervisor may send a
            # signal as soon as the socket exists.
            self._handle_signals(desk)
            try:
                await http.start()
                door = await listen(settings.socket_path, desk)
            except OSError as error:
                log.error(  # noqa: TRY400 - users need no traceback
                    "the node can't open its sockets %s and %s: %s",
                    settings.peer_bind,
                    settings.socket_path,
                    error,
                )
                return LISTENER
            desk.open()
            log.info(
                "the node %s (id %s) listens for peers on %s",
                me.name,
                me.incarnation,
                settings.peer_bind,
            )
            self._certificates.server = lambda: reporter.server
            watching = asyncio.create_task(self._certificates.watch())
            noting = asyncio.create_task(surveyor.keep_journal())
            try:
                return await self._run_with_recovery(stores, http, reporter, desk)
            finally:
                watching.cancel()
                noting.cancel()
                desk.close()
                door.close()
                await http.stop()
                self._acl.close()
                self._trust.close()
                machine.digests.stop()
                machine.store.close()

    def _connect_reports(
        self, reporter: Reporter, desk: WorkerRequests, http: HttpServer
    ) -> survey.Surveyor:
        """Make the state of this node available to its web workers and to the other members."""
        surveyor = survey.Surveyor(
            reporter, survey.browser_url(self._settings), self._certificates.security
        )
        http.open_paths |= {formation.PATH, membership.PATH, locator.PATH}
        http.add_sync_route(survey.PATH, surveyor.answer_peer)
        desk.surveyor, desk.warnings = surveyor, reporter.warnings
        reporter.certificate_warnings = lambda: self._certificates.warnings
        reporter.numbers = lambda: (
            self._reloading.numbers | self._certificates.numbers | surveyor.numbers
        )
        return surveyor

    async def _open(self) -> Stores:
        """Open the log and the state. Repair damaged files if this is safe.

        :raises RepairRefused: when the files are damaged and can't be repaired safely.
        """
        data_dir = self._settings.data_dir
        quarantine.finish(data_dir)
        self._trust.recall()
        while True:
            try:
                return open_stores(data_dir, self._settings.name, REGISTRY)
            except StorageCorrupt as damage:
                await self._repair.heal(damage)

    async def _run_with_recovery(
        self, stores: Stores, http: HttpServer, reporter: Reporter, desk: WorkerRequests
    ) -> int:
        """Take part in the cluster until the agent stops. If the disk is full or data are damaged,
        solve this problem, open the files again, and continue.
        """
        while True:
            trouble: StorageError
            try:
                return await self._join_and_run(stores.log, http, reporter, desk)
            except (StorageFull, StorageCorrupt) as error:
                trouble = error
            finally:
                stores.log.close()
            log.error("the node pauses until its storage works again: %s", trouble)
            reporter.server = None
            reporter.machine.listeners.clear()
            reporter.machine.store.close()
            http.add_sync_route(membership.PATH, not_attached)
            try:
                reopened = await self._reopen(trouble, reporter, desk)
            except RepairRefused as error:
                log.error("the node can't continue: %s", error)  # noqa: TRY400 - users need no traceback
                return DATA_DIRECTORY
            if reopened is None:
                return 0
            stores = reopened
            try:
                await http.start()
            except OSError as error:
                log.error("the node can't listen on %s again: %s", self._settings.peer_bind, error)  # noqa: TRY400 - users need no traceback
                return LISTENER

    async def _reopen(
        self, trouble: StorageError, reporter: Reporter, desk: WorkerRequests
    ) -> Stores | None:
        """If the disk is full, wait for free space. If data are damaged, repair them. Then open the
        log and the state again.

        :returns: the opened files; None if the agent stops first.
        :raises RepairRefused: when the damage can't be repaired safely.
        """
        generation = reporter.machine.store.generation
        while True:
            if isinstance(trouble, StorageCorrupt):
                way_out = self._repair.heal(
                    trouble, partial(setattr, reporter.formation, "waiting_for")
                )
            else:
                reporter.formation.waiting_for = (
                    f"disk full: {trouble}; the node continues as soon as {ROOM_BYTES // MIB} MiB"
                    " are free"
                )
                way_out = self._space.wait()
            desk.retire()
            try:
                if not await self._unless_stopped(way_out):
                    return None
                stores = await asyncio.to_thread(
                    open_stores,
                    self._settings.data_dir,
                    self._settings.name,
                    REGISTRY,
                    generation + 1,
                )
            except RepairRefused:
                raise
            except (StorageFull, StorageCorrupt) as error:
                trouble = error
                log.warning("the node still can't open its data, and will try again: %s", trouble)
                continue
            log.info("the node starts again from the data on its disk")
            reporter.machine.replace(stores.state)
            reporter.identity, reporter.formation = stores.identity, self._formation(stores)
            desk.publish(stores.state.applied_index)
            return stores

    def _formation(self, stores: Stores) -> formation.Formation:
        """Create the object that forms or finds the cluster. The object uses the settings and the
        stored record of the cluster.
        """
        members = () if self._settings.join else self._settings.members
        found = formation.Formation(
            stores.identity, members, identity.load_cluster(stores.log), self._call
        )
        found.acl = lambda: self._acl.own
        return found

    async def _join_and_run(
        self, store: SqliteLog, http: HttpServer, reporter: Reporter, desk: WorkerRequests
    ) -> int:
        """Join or form a cluster if necessary. Then run the Raft server until it stops."""
        http.add_route(formation.PATH, reporter.formation.answer)
        if reporter.formation.cluster is None:
            http.add_route(locator.PATH, locator.answer_without_data)
        if not await self._join(store, reporter.formation):
            return 0
        if identity.was_removed(store):
            return await self._stay_outside(reporter.formation)
        if cause := identity.divergence(store):
            return await self._keep_lost_writes(cause, reporter, desk, http)
        part = Participation(
            self._settings,
            self._reloading,
            reporter=reporter,
            desk=desk,
            http=http,
            stop=self._stop,
            trust=self._trust,
            check_members=self._certificates.check_members,
            acl=self._acl,
        )
        try:
            code, others = await part.run(store)
        except LogDiverged as error:
            with closing(SqliteLog(self._settings.data_dir)) as reopened:
                identity.keep_divergence(reopened, error.cause)
            return await self._keep_lost_writes(error.cause, reporter, desk, http)
        return code if others is None else await self._leave(reporter, desk, others)

    async def _keep_lost_writes(
        self, cause: str, reporter: Reporter, desk: WorkerRequests, http: HttpServer
    ) -> int:
        """Serve nothing, and keep the data until an operator has decided about them. The port for
        peers stays open, so that the other nodes can show the reason.
        """
        reporter.server = None
        reporter.formation.waiting_for = (
            "the other nodes have lost acknowledged writes, probably because one of them started"
            " from an older copy of its disk; this node still has these writes, keeps its data and"
            ' serves nothing; see "Lost writes" in docs/operations.md'
        )
        log.error("%s (%s)", reporter.formation.waiting_for, cause)
        desk.has_diverged = True
        desk.retire()
        http.add_sync_route(membership.PATH, not_attached)
        http.add_sync_route(locator.PATH, lambda *_: (503, reporter.waits_for.encode()))
        with suppress(OSError):
            await http.start()
        await self._stop.wait()
        return 0

    async def _leave(
        self, reporter: Reporter, desk: WorkerRequests, members: list[MemberView]
    ) -> int:
        """Handle the removal of this node from the cluster: record the removal on the disk, and
        from then on serve only stale reads.

        :raises StorageCorrupt: when the cluster has not removed this node, but the node's disk
            contains an older copy of its data.
        """
        check_disk(reporter.identity, self._settings.peer_advertise, members)
        reporter.server = None
        desk.retire()
        store = SqliteLog(self._settings.data_dir)
        identity.keep_removal(store)
        store.close()
        return await self._stay_outside(reporter.formation)

    async def _stay_outside(self, found: formation.Formation) -> int:
        cluster_id = found.cluster.cluster_id if found.cluster else ""
        found.waiting_for = (
            f"this node was removed from cluster {cluster_id}; it can only return with an empty"
            " data directory"
        )
        log.warning("%s; this node now serves only ?stale reads", found.waiting_for)
        await self._stop.wait()
        return 0

    async def _join(self, store: SqliteLog, found: formation.Formation) -> bool:
        """Wait until this node belongs to a cluster.

        :returns: False if the agent stops first.
        """
        if found.cluster is not None:
            return True
        finding = asyncio.create_task(self._find(store, found))
        if not await self._unless_stopped(finding):
            return False
        found.cluster, found.waiting_for = finding.result(), ""
        return True

    async def _unless_stopped(self, work: Coroutine[Any, Any, Any] | asyncio.Task[Any]) -> bool:
        """Wait until a task is complete.

        :returns: False if the agent stops first. In this case, the task is cancelled.
        """
        task = asyncio.ensure_future(work)
        stopping = asyncio.create_task(self._stop.wait())
        await asyncio.wait((task, stopping), return_when=asyncio.FIRST_COMPLETED)
        stopping.cancel()
        if not task.done():
            task.cancel()
            return False
        task.result()
        return True

    async def _find(self, store: SqliteLog, found: formation.Formation) -> Cluster:
        """Form a cluster or join one, and store the record of the cluster."""
        settings, me = self._settings, found.hello()
        formed = (
            formation.Outside("", settings.join_targets) if settings.join else await found.find()
        )
        if isinstance(formed, Cluster):
            identity.join(store, formed)
            log.info(
                "this node now belongs to cluster %s; its members are %s",
                formed.cluster_id,
                ", ".join(member.name for member in formed.members),
            )
            return formed
        mine = Identity(identity.FORMAT, me.name, me.incarnation)
        joining = Joining(
            mine,
            settings.peer_advertise,
            formed.addresses,
            settings.join_as,
            partial(call_any, self._call),
            returning=not settings.join,
            ticket=settings.join_ticket,
        )

        def tell(reason: str) -> None:
            found.waiting_for = reason

        cluster_id, addresses = await joining.run(tell, self._trust.begin)
        identity.join_later(store, cluster_id, addresses)
        log.info("this node was added to cluster %s", cluster_id)
        return Cluster(cluster_id, [])

    def _handle_signals(self, desk: WorkerRequests) -> None:
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop.set)
        loop.add_signal_handler(signal.SIGUSR2, desk.quit)
        loop.add_signal_handler(signal.SIGHUP, self._reloading.on_signal)


def _report_descriptor() -> int | None:
    """The file descriptor for reporting new settings to the supervisor. None if there is no
    supervisor.
    """
    number = os.environ.get(REPORT_VARIABLE)
    if number is None:
        return None
    os.set_blocking(int(number), False)
    return int(number)
