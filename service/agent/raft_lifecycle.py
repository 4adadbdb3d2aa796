"""Runs a node as a member of its cluster, from the start of the Raft server until the server stops.

This module starts the Raft server and all tasks that must run while the server runs: the timers for
sessions and lock delays, the verification of the state, the maintenance of the member list, and the
updates of the cache.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from raft.core.model import NodeId
from raft.errors import EntryUnknown, InvariantViolation, LogDiverged, StorageCorrupt, StorageFull
from raft.runtime.server import Ports, RaftServer
from raft.storage.snapshots import FileSnapshots
from raft.storage.sqlite import SqliteLog
from raft.transport.http import HttpTransport
from raft.transport.http_answer import Origin
from raft.transport.http_server import HttpServer
from service.agent.early_results import EarlyResults
from service.agent.integrity import state_comparison
from service.agent.integrity.scrubber import Scrubber
from service.agent.integrity.state_comparison import Checks
from service.agent.membership import changes as membership
from service.agent.membership import discovery, identity
from service.agent.membership.changes import Membership
from service.agent.membership.discovery import Locator
from service.agent.membership.invitations import Invitations
from service.agent.membership.other_cluster import OtherCluster
from service.agent.membership.removal import MemberView, until_removed
from service.agent.membership.shared_names import call_any
from service.agent.membership.trust import Trust
from service.agent.reloading import Reloading
from service.agent.report import Reporter
from service.agent.tasks import tombstones
from service.agent.tasks.acl_maintenance import AclKeeper
from service.agent.tasks.acl_switch import AclSwitch
from service.agent.tasks.feature_level import LevelledServer, Levels
from service.agent.tasks.lock_delays import LockDelays
from service.agent.tasks.session_expiry import SessionExpiry
from service.agent.worker_requests import WorkerRequests
from service.features.catalog.tasks import Autopilot
from service.features.redis_cache import secret as cache_secret
from service.process.gc_tuning import return_free_memory
from service.settings import Settings

if TYPE_CHECKING:
    from service.features.redis_cache.writer import CacheWriter

log = logging.getLogger(__name__)

RETIRE_SECONDS = 1.5
DATA_DIRECTORY = 3
LISTENER = 7
"""Exit codes; ``docs/operations.md`` lists them."""


class Ended(NamedTuple):
    """The reason why a node no longer takes part in the cluster.

    :ivar code: the exit code.
    :ivar others: the current members of the cluster if the cluster has removed this node; otherwise
        None.
    """

    code: int
    others: list[MemberView] | None


class Participation:
    """See the module's docstring. Each object can run only once.

    :param stop: set when the agent must stop.
    :param trust: decides which nodes are members.
    :param check_members: see :meth:`service.agent.certificates.Certificates.check_members`.
    :param acl: knows whether access control is on.
    """

    def __init__(
        self,
        settings: Settings,
        reloading: Reloading,
        *,
        reporter: Reporter,
        desk: WorkerRequests,
        http: HttpServer,
        stop: asyncio.Event,
        trust: Trust,
        check_members: Callable[[int], None],
        acl: AclSwitch,
    ) -> None:
        self._settings = settings
        self._reloading = reloading
        self._reporter = reporter
        self._desk = desk
        self._http = http
        self._stop = stop
        self._trust = trust
        self._call = trust.calling(trust.objection)  # only members get requests
        self._check_members = check_members
        self._acl = acl
        self._levels = Levels(reporter.machine, self._call)
        self._delays = LockDelays(reporter.machine.store)
        self._expiry = SessionExpiry(reporter.machine.store)
        reporter.upgrade = ""
        reporter.machine.listeners += [self._delays.publish, self._expiry.publish]

    async def run(self, store: SqliteLog) -> Ended:
        """Take part in the cluster until a signal arrives, a failure occurs, or the cluster removes
        this node.

        :raises StorageFull: when the disk has no room for the node's writes.
        :raises StorageCorrupt: when data on the disk are damaged.
        :raises LogDiverged: when the cluster has lost writes that this node has.
        """
        server, tasks = self._make_server(store), list[asyncio.Task[Any]]()
        self._trust.attach(server, self._reporter.cluster_id, identity.load_addresses(store))
        writer = self._start_cache()
        keep_acl = AclKeeper(
            server,
            self._settings.data_dir,
            self._settings,
            self._acl,
            partial(setattr, self._reporter.formation, "waiting_for"),
        )
        try:
            async with self._reloading.held_off():
                await server.start()
                self._check_members(len(server.status().configuration.members) - 1)
                self._reloading.attach(server)
            autopilot = self._serve(server)
            tasks = self._start_tasks(server, autopilot, keep_acl, _tell_addresses(server, store))
            tasks.append(self._watch_for_other_cluster(server, store))
            removal, scrubbing = tasks[:2]
            code = await self._until_stopped(server, removal, scrubbing)
        finally:
            for task in tasks:
                task.cancel()
            await server.stop()
            self._reloading.detach()
            self._reporter.locator = self._reporter.other_cluster = None
            if writer is not None:
                self._reloading.listeners.remove(writer.configure)
                await asyncio.to_thread(writer.stop)
        was_removed = _is_over(removal) and not self._stop.is_set()
        return Ended(code, removal.result() if was_removed else None)

    def _make_server(self, store: SqliteLog) -> LevelledServer:
        reporter, desk = self._reporter, self._desk
        node_id = reporter.identity.incarnation
        ports = Ports(
            log_store=store,
            stable_store=store,
            snapshot_store=FileSnapshots(self._settings.data_dir / "snapshots"),
            transport=HttpTransport(self._http, node_id, reporter.cluster_id),
            machine=reporter.machine,
        )
        server = LevelledServer(
            node_id=node_id,
            config=self._reloading.config,
            ports=ports,
            stamp=self._levels.stamp,
            precede=self._delays.ends_before,
            on_applied=desk.publish,
            on_lease=desk.lease.publish,
            foresee=EarlyResults(
                desk.lease,
                lambda: reporter.machine.store.acl_seen,
                lambda: reporter.machine.store.offset_seen,
            ),
            measure=reporter.measure,
            on_unknown=partial(_await_upgrade, reporter, desk),
        )
        server.check = self._levels.check
        server.observe(reporter.observe)
        server.observe(lambda seen: reporter.raft_log.note(seen, server.status().configuration))
        server.observe(lambda _: return_free_memory())  # above all after a compaction of the log
        return server

    def _start_cache(self) -> "CacheWriter | None":
        """Start to update the cache, if the settings contain the URL of a Redis server."""
        if not self._settings.redis_url:
            return None
        from service.features.redis_cache.writer import CacheWriter  # noqa: PLC0415 - this import takes a twelfth of the start time, and only nodes with Redis need it

        writer = CacheWriter(self._reloading.settings, self._reporter.cluster_id)
        self._reloading.listeners.append(writer.configure)
        self._reporter.machine.listeners.append(writer.publish)
        self._desk.gathering.feeds_cache = lambda: writer.met
        writer.start()
        return writer

    def _serve(self, server: RaftServer) -> Autopilot:
        """Connect the running Raft server with the peers and the web workers.

        :returns: the object that maintains the list of members while this node leads.
        """
        reporter, desk, config = self._reporter, self._desk, self._reloading.config
        changes = Membership(
            reporter.cluster_id, server, self._call, config.election_ticks, config.tick_ms
        )
        self._http.add_route(membership.PATH, changes.answer_peer)
        changes.required_level = self._levels.required
        changes.admission = Invitations(server, self._settings, self._acl, self._trust)
        reporter.server, reporter.levels = server, self._levels
        comparing = Checks(reporter, self._call)
        self._http.add_route(state_comparison.PATH, comparing.answer_peer)
        desk.gathering.attach(server.driver.backlog)
        desk.check = comparing.gather
        autopilot = Autopilot(
            server,
            self._settings.data_dir,
            config.tick_ms,
            config.election_ticks * config.tick_ms,
        )
        changes.health = autopilot.health
        if not reporter.upgrade:  # the state machine may already have found an unknown entry
            desk.serve(server, changes.answer)
        return autopilot

    def _start_tasks(
        self,
        server: RaftServer,
        autopilot: Autopilot,
        keep_acl: AclKeeper,
        addresses: Mapping[NodeId, str],
    ) -> list[asyncio.Task[Any]]:
        """Start all tasks that run at the same time as the Raft server.

        :returns: the tasks. The first task ends when the cluster has removed the node. The second
            task fails when the state is damaged.
        """
        reporter, desk = self._reporter, self._desk
        scrubber = Scrubber(reporter.machine, self._settings.scrub_mib_per_second)
        desk.suspect = scrubber.suspect
        finder = self._make_locator(server)
        work: list[Coroutine[Any, Any, Any]] = [
            until_removed(server, reporter.cluster_id, addresses, self._call),
            scrubber.run(),
            self._expiry.run(server),
            self._delays.run(server),
            autopilot.run(),
            finder.run(),
            self._trust.run(server, finder.located),
            self._acl.run(server, self._call),
            keep_acl.run(),
            self._levels.run(server),
            tombstones.run(server, lambda: reporter.machine.store.data_index),
            reporter.machine.failures.run(server, desk.check, scrubber.suspect),
        ]
        if self._settings.redis_url:
            work.append(cache_secret.provide(server, self._settings.data_dir))
        return [asyncio.create_task(one) for one in work]

    def _make_locator(self, server: RaftServer) -> Locator:
        settings, reporter = self._settings, self._reporter
        seeds = [str(member.address) for member in settings.members]
        seeds += [target for target in settings.join_targets if "://" not in target]
        reporter.locator = Locator(
            server, reporter.cluster_id, settings.peer_advertise, seeds=seeds, call=self._call
        )
        self._http.add_route(discovery.PATH, reporter.locator.answer_peer)
        return reporter.locator

    def _watch_for_other_cluster(self, server: RaftServer, store: SqliteLog) -> asyncio.Task[None]:
        """Notice a second cluster. The returned task checks the setting ``join``."""
        reporter, trust = self._reporter, self._trust
        # After a recovery, the members that were left out list this node, too.
        is_recovered = store.get(identity.MARK_RECORD) is not None
        other = reporter.other_cluster = OtherCluster(
            self._settings.name,
            reporter.cluster_id,
            lambda: not is_recovered and len(server.status().configuration.members) == 1,
        )

        def hear(received: discovery.Announcement, origin: Origin) -> None:
            if origin.credential is None or not trust.revocation(origin.credential):
                other.hear(received.cluster_id, received.address, received.members)

        if reporter.locator is not None:
            reporter.locator.on_other_cluster = hear
        call = partial(call_any, trust.calling(trust.revocation))
        return asyncio.create_task(other.check_join(self._settings.join_targets, call))

    async def _until_stopped(
        self,
        server: RaftServer,
        removal: asyncio.Task[Any],
        scrubbing: asyncio.Task[None],
    ) -> int:
        """Wait for the first of these events: a signal to stop, a failure of the Raft server, a
        damaged state file, a closed listening socket, or the node's removal from the cluster.

        :returns: the exit code.

        :raises StorageFull: when the disk has no room for the node's writes.
        :raises StorageCorrupt: when data on the disk are damaged.
        :raises LogDiverged: when the cluster has lost writes that this node has.
        """
        stopping = asyncio.create_task(self._stop.wait())
        failing = asyncio.create_task(server.failure())
        listening = asyncio.create_task(_until_listener_closes(self._http))
        tasks = (stopping, failing, listening)
        await asyncio.wait((*tasks, removal, scrubbing), return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            task.cancel()  # no effect on finished tasks
        code = 0
        if failing.done() or scrubbing.done():
            error = failing.result() if failing.done() else scrubbing.exception()
            if isinstance(error, StorageFull | StorageCorrupt | LogDiverged):
                raise error
            log.error("the node can't continue: %s", error)
            code = 1 if isinstance(error, InvariantViolation) else DATA_DIRECTORY
        elif listening.done():
            log.error("the listener at %s has stopped unexpectedly", self._http.address)
            code = LISTENER
        elif not _is_over(removal) or self._stop.is_set():
            drained = await server.retire(RETIRE_SECONDS)
            if server.leads:
                log.warning("no other node took over leadership in time; this node stops anyway")
            elif not drained:
                log.warning("the node stops, although some requests are still waiting")
            else:
                log.info("the node stops; all requests were answered")
        return code


def _tell_addresses(server: RaftServer, store: SqliteLog) -> Mapping[NodeId, str]:
    """Give the Raft server the addresses that the members had when this node joined the cluster.
    These addresses may be outdated. So an address is skipped if the server's configuration already
    contains the member.

    :returns: all of the addresses, including the skipped ones.
    """
    addresses = identity.load_addresses(store)
    configured = server.status().configuration
    server.know({node: address for node, address in addresses.items() if node not in configured})
    return addresses


def _is_over(removal: asyncio.Task[Any]) -> bool:
    return removal.done() and not removal.cancelled() and removal.exception() is None


async def _until_listener_closes(http: HttpServer) -> None:
    """Return when the HTTP server no longer accepts connections."""
    while http.listening:  # noqa: ASYNC110 - there is no event for a closed listening socket
        await asyncio.sleep(1.0)


def _await_upgrade(reporter: Reporter, desk: WorkerRequests, unknown: EntryUnknown) -> None:
    """Handle a log entry with a command that this version does not support. The node reports the
    reason, and serves only ``?stale`` reads until it is restarted with a newer version.
    """
    reporter.upgrade = f"{unknown}; the data are kept, and the node continues after its upgrade"
    log.error("the node needs an upgrade: %s", reporter.upgrade)
    desk.retire()
