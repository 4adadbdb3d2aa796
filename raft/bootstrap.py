"""Assemble a node from the standard SQLite and HTTP adapters."""
# ruff: noqa: PLC0415 - importing the adapters lazily lets the package work without its extras

import json
import logging
from collections.abc import Iterable
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Unpack

from raft.config import RaftConfig
from raft.core.model import Boundary, Configuration, HardState, Member
from raft.errors import ConfigInvalid, IdentityMismatch
from raft.ports.machine import StateMachine
from raft.ports.storage import OWNER_RECORD, StableStore
from raft.runtime.server import Hooks, Ports, RaftServer
from raft.storage.machine import MemoryMachine
from raft.transport.address import parse_address

if TYPE_CHECKING:
    from raft.transport.security import Security

logger = logging.getLogger(__name__)


class _OpenedServer(RaftServer):
    """A server that owns its log even before it starts, since the caller can't close that log."""

    async def stop(self) -> None:
        """Stop the server if it was started, and unlock its directory."""
        await super().stop()
        self._ports.log_store.close()


def open_node(
    directory: str | PathLike[str],
    member: Member,
    machine: StateMachine,
    *,
    cluster_id: str,
    voters: Iterable[Member] = (),
    config: RaftConfig | None = None,
    bind: str | None = None,
    security: "Security | None" = None,
    **hooks: Unpack[Hooks],
) -> RaftServer:
    """Open a node that stores its log in SQLite and talks to its peers over HTTP.

    Use the same call for the first start and for restarts, and then await ``start()`` on the
    result. The directory stays locked until you await ``stop()`` or the process exits.

    :param directory: the node's data directory, which is created if it doesn't exist.
    :param member: this node's ID, name, and the ``host:port`` that its peers connect to.
    :param machine: the state machine that applies committed commands.
    :param cluster_id: a name shared by all members. Messages from other clusters are rejected.
    :param voters: the initial members of a new cluster, including ``member``. Pass the same list
        on each of them. Omit it on a node that will join an existing cluster. It's ignored once
        the directory contains Raft state.
    :param config: timeouts and limits. Defaults to ``RaftConfig()``.
    :param bind: the ``host:port`` to listen on. Defaults to ``member.address``.
    :param security: mutual TLS settings. Without them, anyone who can reach the port is trusted.
    :param hooks: additional arguments for :class:`~raft.RaftServer`, such as ``stamp``.
    :raises ImportError: if the ``sqlite`` and ``http`` extras aren't installed.
    :raises ValueError: if an address isn't in ``host:port`` form.
    :raises ConfigInvalid: if ``voters`` omits ``member`` or has an empty or duplicate ID.
    :raises DirectoryLocked: if another node is using the directory.
    :raises IdentityMismatch: if the directory has data from another node ID or cluster ID.
    :raises StorageError: if the directory is unusable or its data is corrupt.
    """
    try:
        from raft.storage.snapshots import FileSnapshots
        from raft.storage.sqlite import LockedSqliteLog
        from raft.transport.http import HttpTransport
        from raft.transport.http_server import HttpServer
        from raft.transport.limits import HttpLimits
    except ImportError as error:
        raise ImportError(f"open_node requires kvorum-raft[sqlite,http]: {error}") from error

    _check_machine(machine)
    config = config or RaftConfig()
    voters = tuple(voters)
    http = HttpServer(
        bind or member.address, limits=HttpLimits.for_config(config), security=security
    )
    log = LockedSqliteLog(Path(directory))
    try:
        # Checking the hard state first avoids loading the whole log twice on a restart.
        is_empty = log.hard_state() == HardState() and log.load() == (Boundary(), ())
        _claim(log, Path(directory), member.id, cluster_id, is_empty=is_empty)
        if voters and is_empty:
            _validate_voters(voters, member)
            log.reset(Boundary(configuration=Configuration(voters=voters)), HardState())
        ports = Ports(
            log_store=log,
            stable_store=log,
            snapshot_store=FileSnapshots(Path(directory, "snapshots")),
            transport=HttpTransport(http, member.id, cluster_id),
            machine=machine,
        )
        return _OpenedServer(node_id=member.id, config=config, ports=ports, **hooks)
    except BaseException:
        log.close()
        raise


def _check_machine(machine: object) -> None:
    """Report mistakes that would otherwise surface at startup or with the first snapshot."""
    if isinstance(machine, type):
        raise TypeError(f"machine must be an instance, not a class; pass {machine.__name__}()")
    kind = type(machine)
    for method, caller in (("dump", "capture"), ("load", "restore")):
        # This is only a warning, because a short-lived node may never need a snapshot.
        if all(
            getattr(kind, name, None) is getattr(MemoryMachine, name) for name in (method, caller)
        ):
            logger.warning(
                "%s doesn't implement %s(), so the node will fail when it needs a snapshot",
                kind.__name__,
                method,
            )


def _claim(
    store: StableStore, directory: Path, node_id: str, cluster_id: str, *, is_empty: bool
) -> None:
    """Record a directory's owner, or verify it if the directory has both an owner and data."""
    record = store.get(OWNER_RECORD)
    if is_empty or not record:
        store.put(OWNER_RECORD, json.dumps([node_id, cluster_id]).encode())
        return
    stored_node_id, stored_cluster_id = json.loads(record)
    if (stored_node_id, stored_cluster_id) != (node_id, cluster_id):
        raise IdentityMismatch(
            "opening the data directory",
            f"{directory} belongs to node {stored_node_id!r} in cluster {stored_cluster_id!r},"
            f" not node {node_id!r} in cluster {cluster_id!r}",
            "check the path and IDs, or use recover_cluster to start a new cluster from this data",
        )


def _validate_voters(voters: tuple[Member, ...], member: Member) -> None:
    """Reject an unusable initial membership before it's stored permanently."""
    ids = [voter.id for voter in voters]
    if "" in ids or len(set(ids)) < len(ids):
        raise ConfigInvalid((f"voters must have unique, nonempty IDs, got {ids}",))
    if member not in voters:
        raise ConfigInvalid((f"voters must include {member}; omit voters to join a cluster",))
    for voter in voters:
        parse_address(voter.address)
