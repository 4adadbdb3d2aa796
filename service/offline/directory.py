"""Read-only inspection of a data directory.

This verifies the Raft log, its metadata records, the Raft snapshots, and the state file, and checks
that they're consistent with each other. A node runs the same checks at startup (see
:mod:`raft.runtime.recovery`).
"""

from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from kvorum.errors import KvorumError
from raft.core.model import Boundary
from raft.errors import RaftError
from raft.storage.inspection import Corruption, LogReport, checkpointed, inspect_log
from raft.storage.snapshots import SnapshotReport, inspect_snapshots
from service.agent.membership.identity import (
    CLUSTER_RECORD,
    DIVERGED_RECORD,
    IDENTITY_RECORD,
    RECOVERY_RECORD,
    REMOVED_RECORD,
    Cluster,
    Identity,
)
from service.errors import StateUnreadable
from service.features.state import REGISTRY
from service.store.disk import files, lineage
from service.store.disk.inspection import StateReport, inspect_state


class DataDirectoryError(KvorumError):
    """An operation on a data directory failed without changing anything."""

    exit_code = 3


class RecoveryRecord(msgspec.Struct, frozen=True):
    """On-disk record that ``kvorum data recover`` created this cluster from an older one.

    :param at: the UTC time of the recovery.
    :param from_cluster: the old cluster's ID.
    :param index: the log index of the new cluster's first configuration entry.
    :param term: that entry's term.
    :param left_out: IDs of the old cluster's other members.
    """

    format: int
    at: str
    from_cluster: str
    index: int
    term: int
    left_out: list[str]


@dataclass(slots=True)
class Inspection:
    """The result of inspecting a data directory.

    Parts that couldn't be read are None, with the reason in ``corruptions``.

    :ivar generation: the state file's generation number, or 0 if there's no state file.
    :ivar pending_snapshot: a stored Raft snapshot whose installation was interrupted by a crash.
        The next startup or recovery installs it.
    :ivar notes: informational messages that don't indicate corruption.
    """

    path: Path
    log: LogReport
    snapshots: list[SnapshotReport]
    identity: Identity | None = None
    cluster: Cluster | None = None
    recovery_record: RecoveryRecord | None = None
    generation: int = 0
    state: StateReport | None = None
    pending_snapshot: Boundary | None = None
    corruptions: list[Corruption] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    @property
    def applied(self) -> tuple[int, int]:
        """The index and term of the last entry that was applied to the state."""
        digest = self.state.digest if self.state is not None else None
        return (0, 0) if digest is None else (digest.index, digest.term)

    @property
    def replaces_log(self) -> bool:
        """Whether installing the pending snapshot would discard the entire log.

        This happens when the log doesn't contain the snapshot's last entry.
        """
        return (
            self.pending_snapshot is not None
            and self.log.term_at(self.pending_snapshot.index) != self.pending_snapshot.term
        )

    @property
    def end(self) -> tuple[int, int]:
        """The index and term of the last entry that the node has, in its log or in a snapshot."""
        if self.pending_snapshot is not None and self.replaces_log:
            return self.pending_snapshot.index, self.pending_snapshot.term
        return self.log.last_index, self.log.last_term

    @property
    def known_commit(self) -> tuple[int, int]:
        """The index and term of the last entry known to be committed (a lower bound)."""
        log = self.log
        candidates = [self.applied]
        if log.boundary is not None:
            candidates.append((log.boundary.index, log.boundary.term))
        stored_commit = min(
            log.hard_state.commit if log.hard_state is not None else 0, log.last_index
        )
        term = log.term_at(stored_commit)
        if term is not None:
            candidates.append((stored_commit, term))
        if self.pending_snapshot is not None:
            candidates.append((self.pending_snapshot.index, self.pending_snapshot.term))
        return max(candidates)

    def has_entry(self, index: int, term: int) -> bool:
        """Return whether the node has this entry in its log or in a snapshot.

        The term isn't checked for indexes covered by a snapshot, because committed entries are
        identical on all nodes.
        """
        boundary = self.pending_snapshot if self.replaces_log else self.log.boundary
        if index == 0 or (boundary is not None and index < boundary.index):
            return True
        return (index, term) == self.end if self.replaces_log else self.log.term_at(index) == term


def inspect(path: Path, *, ignore_checksums: bool = False) -> Inspection:
    """Verify a data directory without modifying it. No node may be using the directory.

    :param ignore_checksums: check the state's structure instead of its page checksums.
    :raises DataDirectoryError: if ``path`` isn't a directory or can't be read.
    """
    if not path.is_dir():
        raise DataDirectoryError(f"{path} is not a directory")
    try:
        log = inspect_log(path)
        inspection = Inspection(path, log, inspect_snapshots(path / "snapshots"))
        inspection.corruptions += log.corruptions
        _read_records(inspection)
        _read_state(inspection, ignore_checksums=ignore_checksums)
    except (RaftError, OSError) as error:
        raise DataDirectoryError(f"{path} can't be inspected: {error}") from error
    if REMOVED_RECORD in log.records:
        inspection.notes.append("the cluster has removed this node")
    if log.records.get(DIVERGED_RECORD):
        inspection.notes.append("this node has acknowledged writes that its cluster has lost")
    for snapshot in inspection.snapshots:
        if snapshot.problem:
            index = snapshot.boundary.index if snapshot.boundary is not None else 0
            inspection.corruptions.append(
                Corruption(f"snapshot {snapshot.name}", index, snapshot.problem)
            )
    if not inspection.corruptions:
        _check_consistency(inspection)
    return inspection


def _read_records(inspection: Inspection) -> None:
    for name, kind, attribute in (
        (IDENTITY_RECORD, Identity, "identity"),
        (CLUSTER_RECORD, Cluster, "cluster"),
        (RECOVERY_RECORD, RecoveryRecord, "recovery_record"),
    ):
        value = inspection.log.records.get(name)
        if value is None:
            continue
        try:
            setattr(inspection, attribute, msgspec.json.decode(value, type=kind))
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            inspection.corruptions.append(Corruption(f"record {name!r}", 0, str(error)))
    if inspection.cluster is None and CLUSTER_RECORD not in inspection.log.records:
        inspection.notes.append("the node hasn't joined a cluster yet")


def _read_state(inspection: Inspection, *, ignore_checksums: bool) -> None:
    try:
        generation = files.read_current(inspection.path)
    except StateUnreadable as error:
        inspection.corruptions.append(Corruption("state", 0, str(error)))
        return
    if generation is None:
        orphaned = files.generations(inspection.path)
        if orphaned:
            inspection.corruptions.append(
                Corruption(
                    "state",
                    0,
                    f"{files.CURRENT} is missing, but there is"
                    f" {files.state_path(inspection.path, orphaned[-1]).name}",
                )
            )
        else:
            inspection.notes.append("there is no state file yet")
        return
    inspection.generation = generation
    path = files.state_path(inspection.path, generation)
    if not path.exists():
        inspection.corruptions.append(Corruption("state", 0, f"{path.name} is missing"))
        return
    if not ignore_checksums and lineage.read(inspection.path, generation) == lineage.OUTVOTED:
        inspection.corruptions.append(Corruption("state", 0, "it differs from the majority's"))
    with checkpointed(path) as file:
        inspection.state = inspect_state(
            file, path, REGISTRY.tables, ignore_checksums=ignore_checksums
        )
    inspection.corruptions += [
        Corruption(path.name, inspection.applied[0], problem)
        for problem in inspection.state.problems
    ]
    inspection.notes += [
        f"an old state file of generation {other} exists; it will be removed at startup"
        for other in files.generations(inspection.path)
        if other != generation
    ]


def _check_consistency(inspection: Inspection) -> None:
    """Check that the log, snapshots, and state are consistent with each other.

    This mirrors the startup checks in :mod:`raft.runtime.recovery`, but doesn't repair anything.
    """
    log = inspection.log
    applied, term = inspection.applied
    newest = inspection.snapshots[0].boundary if inspection.snapshots else None
    if newest is not None and newest.index > applied:
        if applied == 0 or log.term_at(applied) != term:
            inspection.pending_snapshot = newest
            inspection.notes.append(
                f"the snapshot at index {newest.index} is not installed yet; it will be installed"
                " at startup"
            )
            return
        if log.term_at(newest.index) != newest.term:
            inspection.pending_snapshot = newest
            inspection.notes.append(
                f"the snapshot at index {newest.index} is not installed; a recovery would install"
                " it"
            )
    if log.boundary is not None and applied < log.boundary.index:
        inspection.corruptions.append(
            Corruption(
                "state", applied, f"log entries are missing up to index {log.boundary.index}"
            )
        )
    elif log.term_at(applied) != term:
        if newest is not None and (newest.index, newest.term) == (applied, term):
            inspection.pending_snapshot = newest
            inspection.notes.append(
                f"the snapshot at index {applied} is installed; the log will be truncated at"
                " startup"
            )
        else:
            inspection.corruptions.append(
                Corruption(
                    "state",
                    applied,
                    f"the last applied entry (term {term}) is missing from the log",
                )
            )
