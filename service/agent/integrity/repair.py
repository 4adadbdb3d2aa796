"""Repairs a corrupt data directory when doing so can't lose acknowledged writes.

If only the state is corrupt, the node rebuilds it from its own log and Raft snapshot.

Otherwise, the node quarantines its files and rejoins the cluster under a new ID
(:mod:`service.agent.membership.joining`). The corrupt files could be the last copy of some writes,
so this requires both of the following:

1. A quorum that excludes this node has confirmed a leader, which therefore has every acknowledged
   write. The node waits until this is true.
2. The cluster has a member with this node's name.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from raft.errors import RaftError, StorageCorrupt
from raft.storage.failures import RESTORE_HINT
from raft.storage.inspection import inspect_log
from raft.storage.snapshots import FileSnapshots
from raft.storage.sqlite import SqliteLog
from service.agent.integrity.quarantine import Kind, quarantine_data
from service.agent.machine import RestartNeeded, StateCorrupt
from service.agent.membership import rejoin
from service.agent.membership.identity import (
    CLUSTER_RECORD,
    IDENTITY_RECORD,
    REMOVED_RECORD,
    Cluster,
    Identity,
)
from service.agent.membership.joining import sender_for
from service.agent.peer_calls import Call
from service.ipc import membership as operations
from service.settings import Settings
from service.settings.rules import seeds

log = logging.getLogger(__name__)

AUTO = "auto"
INTERVAL_SECONDS = 0.5
REPAIRS_MAX = 5
"""The maximum number of repairs per :data:`REPAIR_WINDOW_SECONDS`. A disk that needs more is
probably failing, and its node shouldn't vote.
"""
REPAIR_WINDOW_SECONDS = 3_600.0


class RepairUnsafe(StorageCorrupt):
    """The corruption can't be repaired safely, so the files were left untouched."""


class _SalvagedRecords(NamedTuple):
    """The records that could be read from a corrupt log. Missing or unreadable ones are None."""

    identity: Identity | None
    cluster: Cluster | None
    removed: bool


class Repair:
    """Automatic repair of this node's data directory.

    :param call: sends one request to a peer.
    """

    def __init__(self, settings: Settings, call: Call) -> None:
        self._settings = settings
        self._data_dir = settings.data_dir
        self._repair_times: deque[float] = deque(maxlen=REPAIRS_MAX)
        self._senders = [(target, sender_for(target, call)) for target in seeds(settings)]
        self._count = 0

    @property
    def metrics(self) -> dict[str, float]:
        """The repair metrics, by name."""
        return {"repairs_total": float(self._count)}

    async def repair(
        self, corruption: StorageCorrupt, report: Callable[[str], None] = lambda _reason: None
    ) -> None:
        """Quarantine corrupt files so that the node can start.

        The caller must have closed all files. If the repair depends on the other nodes, this waits
        until they have a quorum.

        :param report: called with each new reason why the node isn't ready.
        :raises RepairUnsafe: if waiting can't make the repair safe.
        :raises StorageFailed: if a disk operation fails.
        """
        report(f"being repaired: {corruption.operation}: {corruption.cause}")
        if self._settings.repair != AUTO:
            raise _unsafe_repair_error(
                corruption, f"the `repair` setting is {self._settings.repair!r}"
            )
        now = asyncio.get_running_loop().time()
        if (
            len(self._repair_times) == REPAIRS_MAX
            and now - self._repair_times[0] < REPAIR_WINDOW_SECONDS
        ):
            raise _unsafe_repair_error(
                corruption,
                f"already repaired {REPAIRS_MAX} times within an hour; the disk may be failing",
            )
        self._repair_times.append(now)
        self._count += 1
        if isinstance(corruption, StateCorrupt) and await asyncio.to_thread(
            _can_rebuild, self._data_dir
        ):
            destination = await asyncio.to_thread(
                quarantine_data, self._data_dir, Kind.DAMAGED_STATE
            )
            log.error("%s", corruption)
            log.warning(
                "moved the corrupt state to %s; rebuilding it from the local log and snapshots",
                destination,
            )
            return
        if isinstance(corruption, RestartNeeded):  # unlike rejoining, that needs no other node
            raise RepairUnsafe(corruption.operation, corruption.cause, corruption.hint)
        salvaged = await asyncio.to_thread(_salvage_records, self._data_dir)
        rejoin_info = await self._wait_until_safe(corruption, salvaged, report)
        if self._settings.discover:  # otherwise the empty node could form a second cluster
            await asyncio.to_thread(rejoin.store, self._data_dir, rejoin_info)
        destination = await asyncio.to_thread(quarantine_data, self._data_dir, Kind.DAMAGED)
        log.error("%s", corruption)
        log.warning(
            "moved the corrupt data to %s; rejoining cluster %s to replicate from the other nodes",
            destination,
            rejoin_info.cluster_id,
        )

    async def _wait_until_safe(
        self, corruption: StorageCorrupt, salvaged: _SalvagedRecords, report: Callable[[str], None]
    ) -> rejoin.RejoinInfo:
        """Poll peers until a leader confirms that the cluster doesn't need this node's data.

        :returns: the cluster ID and addresses to rejoin.
        """
        name = self._settings.name
        if salvaged.identity is not None and salvaged.identity.name != name:
            raise _unsafe_repair_error(
                corruption,
                f"the data directory belongs to node {salvaged.identity.name!r}; this node is"
                f" {name!r}",
            )
        if salvaged.removed:
            raise _unsafe_repair_error(corruption, "the cluster has removed this node")
        if not self._senders:
            raise _unsafe_repair_error(
                corruption,
                "no other node is configured in discover, initial_cluster, or join, so this may"
                " be the last copy of the data (see `kvorum data accept --help`)",
            )
        log.warning(
            "%s; checking with the other members whether it's safe to discard this node's data",
            corruption,
        )
        last_reason = ""
        while True:
            problems = []
            for target, send_request in self._senders:
                status, response = await send_request(operations.Members())
                problem = self._repair_blocker(corruption, salvaged, status, response)
                if not problem:
                    addresses = [str(member["address"]) for member in response["members"]]
                    return rejoin.RejoinInfo(str(response["cluster_id"]), addresses)
                problems.append(f"{target}: {problem}")
            reason = (
                f"waiting for a repair: {corruption.operation}: {corruption.cause}; the other"
                " nodes have no quorum, so this node's data may be the last copy; start the other"
                f" nodes, or see docs/operations/recovery.md ({'; '.join(problems)})"
            )
            if reason != last_reason:
                last_reason = reason
                log.warning("%s", reason)
                report(reason)
            await asyncio.sleep(INTERVAL_SECONDS)

    def _repair_blocker(
        self,
        corruption: StorageCorrupt,
        salvaged: _SalvagedRecords,
        status: int,
        response: dict[str, Any],
    ) -> str:
        """Return why it's not yet safe to discard this node's data, or "" if it's safe.

        ``response`` is a peer's member list. Status 200 proves that a quorum has confirmed the
        leader.
        """
        if status != 200:
            return str(response.get("detail", f"status {status}"))
        cluster_id = str(response.get("cluster_id"))
        if salvaged.cluster is not None and salvaged.cluster.cluster_id != cluster_id:
            raise _unsafe_repair_error(
                corruption,
                f"this node belongs to cluster {salvaged.cluster.cluster_id}, but its peers belong"
                f" to {cluster_id}",
            )
        if not response.get("committed"):
            return "a membership change is in progress"
        if not any(member["name"] == self._settings.name for member in response.get("members", [])):
            raise _unsafe_repair_error(
                corruption, f"cluster {cluster_id} has no member {self._settings.name}"
            )
        return ""


def prepare_rejoin(data_dir: Path, rejoin_info: rejoin.RejoinInfo) -> None:
    """Prepare a node that was removed by ``kvorum member keep`` to rejoin.

    This saves the cluster's details and quarantines the old files, which must be closed.

    :raises StorageError: if a disk operation fails.
    """
    rejoin.store(data_dir, rejoin_info)
    log.warning(
        "moved this node's old data to %s; delete that directory, since the cluster doesn't need"
        " it and purges won't erase it",
        quarantine_data(data_dir, Kind.REMOVED),
    )


def _can_rebuild(data_dir: Path) -> bool:
    """Return whether the log is intact, and an intact snapshot covers any compacted entries."""
    try:
        with closing(SqliteLog(data_dir)) as store:
            boundary = store.load().boundary
        if boundary.index == 0:
            return True
        source = FileSnapshots(data_dir / "snapshots").latest()
    except StorageCorrupt:
        return False
    if source is None:
        return False
    source.close()
    return source.boundary.index >= boundary.index


def _salvage_records(data_dir: Path) -> _SalvagedRecords:
    try:
        records = inspect_log(data_dir).records
    except RaftError:  # the file is missing, or can't be read
        records = {}
    identity = records.get(IDENTITY_RECORD)
    cluster = records.get(CLUSTER_RECORD)
    return _SalvagedRecords(
        None if identity is None else msgspec.json.decode(identity, type=Identity),
        None if cluster is None else msgspec.json.decode(cluster, type=Cluster),
        REMOVED_RECORD in records,
    )


def _unsafe_repair_error(corruption: StorageCorrupt, reason: str) -> RepairUnsafe:
    advice = (
        f"{corruption.hint or RESTORE_HINT}; if the others can't start either,"
        " see docs/operations/recovery.md"
    )
    return RepairUnsafe(corruption.operation, corruption.cause, f"not repaired: {reason}; {advice}")
