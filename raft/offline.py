"""Offline disaster recovery: create a new cluster from existing data.

* :func:`recover_cluster` starts from a surviving node's stores. Use it after permanent quorum loss,
  when an entry can't be applied on any node, or when the term has grown too large.
* :func:`restore_cluster` writes a snapshot, such as a backup, to empty stores.
* :func:`amend_state` changes a recovered node's state in a way that no command can.

The node must be stopped, and you're responsible for opening and closing its stores. Give the new
cluster a new cluster ID so that its transport rejects former members, whose terms, votes, and
entries may conflict with the new ones.
"""

from collections.abc import Callable, Collection
from contextlib import closing
from dataclasses import replace

from raft.core.membership import decode_configuration, encode_configuration
from raft.core.model import Boundary, Configuration, Entry, EntryKind, HardState
from raft.core.positions import encode_positions
from raft.core.reception import TERM_JUMP_MAX
from raft.errors import ChangeRejected
from raft.ports.machine import StateMachine
from raft.ports.storage import (
    OWNER_RECORD,
    POSITIONS_RECORD,
    LoadedLog,
    LogStore,
    Records,
    SnapshotStore,
    StableStore,
    WriteBatch,
)
from raft.runtime.recovery import START_MAX, Recovered, recover, restore, term_at

TERM_MAX = TERM_JUMP_MAX
"""The highest plausible term. Reaching it would take 8,000 years at one election per minute, so
anything higher indicates corruption or a forged message.
"""

READ_BYTES = 1024 * 1024

Write = Callable[[Callable[[bytes], object]], None]
"""A function that streams a snapshot to a callback; see
:meth:`raft.ports.machine.Capture.write`.
"""


def next_term(*seen: int) -> int:
    """Return one more than the highest term in ``seen``, ignoring any above :data:`TERM_MAX`."""
    return max((term for term in seen if term <= TERM_MAX), default=0) + 1


def recover_cluster(
    *,
    log_store: LogStore,
    stable_store: StableStore,
    snapshot_store: SnapshotStore,
    machine: StateMachine,
    configuration: Configuration,
    leave_out: Collection[int] = (),
    records: Records = (),
) -> Boundary:
    """Force a new cluster configuration onto a surviving node's data.

    There's no way to tell which of the latest entries were committed, so the whole log is retained
    and commits once the new cluster elects a leader. A write with an unknown outcome may therefore
    take effect, but a rejected write never does.

    Back up the node's files first. Recovery is normally atomic, but if the log ends in a term above
    :data:`TERM_MAX`, lowering the term takes two steps: applying the rest of the log, then
    replacing the log with a snapshot. A crash in between can leave the state machine ahead of the
    log.

    :param machine: this node's state machine.
    :param configuration: the new membership, with this node as a voter. Every other member must
        start with empty stores and a previously unused ID.
    :param leave_out: indexes of entries to replace with no-ops.
    :param records: application (name, value) pairs to store in the same transaction.
    :returns: the index and term at which the new configuration takes effect.
    :raises ChangeRejected: if the configuration is joint or has no voters, an entry in
        ``leave_out`` is missing or already applied, or the log has reached the maximum index. The
        node remains a member of the old cluster.
    :raises StorageError: if the stores are inconsistent or the disk fails.
    """
    _check_configuration(configuration)
    recovered = recover(
        log_store=log_store,
        stable_store=stable_store,
        snapshot_store=snapshot_store,
        machine=machine,
    )
    recovered = _install_pending_snapshot(recovered, log_store, snapshot_store, machine)
    entries = _replace_with_noops(recovered, leave_out)
    last = entries[-1] if entries else recovered.log.boundary
    start = Boundary(last.index + 1, next_term(recovered.hard_state.term, last.term), configuration)
    _check_index(start.index)
    if stable_store.get(OWNER_RECORD):
        records = ((OWNER_RECORD, b""), *records)  # let open_node record the new IDs
    if start.term > last.term:
        data = encode_configuration(configuration)
        configuration_entry = Entry(start.index, start.term, EntryKind.CONFIGURATION, data)
        first_changed = min(leave_out, default=start.index)
        rewritten_entries = entries[first_changed - recovered.log.boundary.index - 1 :]
        state, empty_positions = _initial_state(
            start.term, min(recovered.hard_state.commit, last.index)
        )
        log_store.write(
            WriteBatch(
                state, (*rewritten_entries, configuration_entry), (empty_positions, *records)
            )
        )
    else:
        # The log ends in an implausible term. Terms can't decrease within a log, so apply the
        # remaining entries and start a new log from a snapshot.
        unapplied = [_as_applied(entry) for entry in entries if entry.index > recovered.applied]
        machine.apply([*unapplied, (start.index, start.term, None)], awaited=False)
        with closing(machine.capture()) as capture:
            _initialize_stores(log_store, snapshot_store, start, capture.write, records)
    return start


def amend_state(
    *,
    log_store: LogStore,
    stable_store: StableStore,
    snapshot_store: SnapshotStore,
    machine: StateMachine,
    amend: Callable[[], None],
    records: Records = (),
) -> None:
    """Apply the whole log, call ``amend``, and discard the log, so members must copy the result.

    Only use this after :func:`recover_cluster`, on a sole voter that hasn't started since. After a
    crash, call it again before you start the node, unless ``records`` were stored.

    :param amend: modifies the state machine and makes it durable. It must be safe to repeat.
    :param records: application (name, value) pairs to store in the final transaction.
    :raises StorageError: if the stores are inconsistent or the disk fails.
    """
    recovered = recover(
        log_store=log_store,
        stable_store=stable_store,
        snapshot_store=snapshot_store,
        machine=machine,
    )
    boundary, entries = recovered.log.boundary, recovered.log.entries
    changes = [entry.data for entry in entries if entry.kind is EntryKind.CONFIGURATION]
    configuration = decode_configuration(changes[-1]) if changes else boundary.configuration
    # Amend at a new index, so that no existing snapshot can pass for the result.
    last = Entry(boundary.index + len(entries) + 1, recovered.hard_state.term, EntryKind.NOOP, b"")
    state, empty_positions = _initial_state(last.term, last.index)
    log_store.write(WriteBatch(state, (last,)))
    unapplied = [
        _as_applied(entry) for entry in (*entries, last) if entry.index > recovered.applied
    ]
    machine.apply(unapplied, awaited=False)
    amend()
    log_store.reset(
        Boundary(last.index, last.term, configuration), state, (empty_positions, *records)
    )


def restore_cluster(
    *,
    log_store: LogStore,
    snapshot_store: SnapshotStore,
    boundary: Boundary,
    read: Callable[[int], bytes],
    records: Records = (),
) -> None:
    """Bootstrap a member of a new cluster from a snapshot.

    Call this for each voter with the same boundary and snapshot. The voters then elect a leader,
    and other members can join with empty stores. If a call fails or is interrupted, start over with
    empty stores.

    :param boundary: the snapshot's last index and term, and the new membership. If the snapshot
        data embeds an index and term, they must match. New entries start at the next index.
    :param read: ``read(n)`` returns up to ``n`` bytes of the snapshot, or ``b""`` at the end. The
        data must be in a format that the state machine's ``restore`` accepts.
    :param records: application (name, value) pairs to store with the new log.
    :raises ChangeRejected: if the configuration is joint or has no voters, the index or term is out
        of range, or the stores aren't empty. Nothing is modified.
    :raises StorageError: if the disk fails.
    """
    _check_configuration(boundary.configuration)
    _check_index(boundary.index)
    if not 1 <= boundary.term <= TERM_MAX:
        raise ChangeRejected(
            f"a cluster can't start in term {boundary.term}; allowed: 1 to {TERM_MAX}"
        )
    snapshot = snapshot_store.latest()
    if snapshot is not None:
        snapshot.close()
    if snapshot is not None or log_store.load() != (Boundary(), ()):
        raise ChangeRejected("the stores already contain a log or a snapshot; use empty ones")

    def write(sink: Callable[[bytes], object]) -> None:
        while chunk := read(READ_BYTES):
            sink(chunk)

    _initialize_stores(log_store, snapshot_store, boundary, write, records)


def _initialize_stores(
    log_store: LogStore,
    snapshot_store: SnapshotStore,
    boundary: Boundary,
    write: Write,
    records: Records,
) -> None:
    """Store a new cluster's initial snapshot, and start an empty log after it.

    ``write`` produces the snapshot's bytes. ``boundary`` is its index, term and membership.
    """
    sink = snapshot_store.create(boundary)
    try:
        write(sink.write)
        sink.commit()
    finally:
        sink.abort()
    state, empty_positions = _initial_state(boundary.term, boundary.index)
    log_store.reset(boundary, state, (empty_positions, *records))


def _initial_state(term: int, commit: int) -> tuple[HardState, tuple[str, bytes]]:
    """Return a new cluster's hard state and an empty record of acknowledged positions.

    A position left over from the old cluster could lie past the end of the new log. The node would
    then conclude that its disk had been rolled back, and stop.
    """
    return HardState(term, None, commit), (POSITIONS_RECORD, encode_positions(()))


def _install_pending_snapshot(
    recovered: Recovered, log_store: LogStore, snapshot_store: SnapshotStore, machine: StateMachine
) -> Recovered:
    """Install a snapshot that was received but not installed before the node stopped.

    Normally the leader would resend it, but there's no longer a leader. Installing it is safe
    because snapshots contain only committed entries.
    """
    snapshot = snapshot_store.latest()
    if snapshot is None:
        return recovered
    snapshot.close()
    boundary = snapshot.boundary
    if (
        boundary.index <= recovered.applied
        or term_at(recovered.log, boundary.index) == boundary.term
    ):
        return recovered
    _check_index(boundary.index + 1)
    restore(machine, snapshot_store, boundary)
    log_store.reset(boundary, recovered.hard_state)
    return replace(recovered, log=LoadedLog(boundary, ()), applied=boundary.index)


def _replace_with_noops(recovered: Recovered, leave_out: Collection[int]) -> tuple[Entry, ...]:
    """Return the log's entries, substituting no-ops at the indexes in ``leave_out``."""
    last = recovered.log.boundary.index + len(recovered.log.entries)
    for index in leave_out:
        if not recovered.applied < index <= last:
            detail = f"entries up to {recovered.applied} are applied, and the log ends at {last}"
            raise ChangeRejected(f"entry {index} can't be skipped: {detail}")

    def convert(entry: Entry) -> Entry:
        return entry._replace(kind=EntryKind.NOOP, data=b"") if entry.index in leave_out else entry

    return tuple(map(convert, recovered.log.entries))


def _as_applied(entry: Entry) -> tuple[int, int, bytes | None]:
    """Convert an entry to the arguments of :meth:`raft.ports.machine.StateMachine.apply`."""
    return entry.index, entry.term, entry.data if entry.kind is EntryKind.COMMAND else None


def _check_configuration(configuration: Configuration) -> None:
    if configuration.is_joint:
        raise ChangeRejected("a cluster can't start during a joint change")
    if not configuration.voters:
        raise ChangeRejected("a cluster can't start without a voter")


def _check_index(index: int) -> None:
    if not 1 <= index < START_MAX:
        raise ChangeRejected(
            f"a cluster can't start at index {index}; allowed: 1 to {START_MAX - 1}"
        )
