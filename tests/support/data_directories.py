"""Builds realistic data directories with the real storage code, without running a cluster."""

import hashlib
from collections.abc import Sequence
from pathlib import Path

import msgspec

from raft.core.membership import encode_configuration
from raft.core.model import Configuration, Entry, EntryKind, HardState, Member
from raft.ports.storage import WriteBatch
from raft.storage.sqlite import SqliteLog
from service.agent.membership import identity
from service.agent.membership.identity import IDENTITY_RECORD, Cluster, FormedMember, Identity
from service.domain.codec import encode, stamp
from service.domain.commands import KvPut
from service.features.state import REGISTRY
from service.store.machine import KvMachine
from tests.support.closed_port import CLOSED_ADDRESS

NAMES = ("n1", "n2", "n3")
STAMP_MS = 1_700_000_000_000


def member(name: str, address: str = "") -> Member:
    """Build a member whose ID is derived from its name. The default address is unreachable."""
    return Member(f"id-of-{name}", name, address or CLOSED_ADDRESS)


def make_cluster(
    names: Sequence[str] = NAMES, addresses: Sequence[str] = (), cluster_id: str = "c1"
) -> Cluster:
    """Build a cluster record with these members."""
    given = [*addresses, *[""] * (len(names) - len(addresses))]
    return Cluster(
        cluster_id,
        [FormedMember(voter.name, voter.id, voter.address) for voter in map(member, names, given)],
    )


def data_directory(
    path: Path,
    name: str = "n1",
    *,
    terms: Sequence[int] = (1, 1, 1, 2, 2),
    commit: int = 3,
    applied: int | None = None,
    cluster: Cluster | None = None,
    configurations: dict[int, Configuration] | None = None,
) -> Path:
    """Create the data directory of a stopped node.

    :param terms: the term of each log entry, starting at index 1. Each entry writes the key
        ``k<index>`` unless its index is in ``configurations``.
    :param applied: the last applied index. Defaults to ``commit``.
    """
    path.mkdir()
    log = SqliteLog(path)
    log.put(IDENTITY_RECORD, msgspec.json.encode(Identity(identity.FORMAT, name, member(name).id)))
    identity.join(log, cluster or make_cluster())
    entries = tuple(
        _entry(index, term, (configurations or {}).get(index))
        for index, term in enumerate(terms, 1)
    )
    log.write(WriteBatch(HardState(max(terms, default=0), None, commit), entries))
    machine = KvMachine(path, REGISTRY)
    taken = entries[: commit if applied is None else applied]
    machine.apply(
        [
            (entry.index, entry.term, entry.data if entry.kind is EntryKind.COMMAND else None)
            for entry in taken
        ]
    )
    machine.close()
    log.close()
    return path


def _entry(index: int, term: int, configuration: Configuration | None) -> Entry:
    if configuration is not None:
        return Entry(index, term, EntryKind.CONFIGURATION, encode_configuration(configuration))
    return Entry(
        index,
        term,
        EntryKind.COMMAND,
        stamp(encode(KvPut(b"k%d" % index, b"value-%d" % index)), STAMP_MS),
    )


def contents(directory: Path) -> dict[str, str]:
    """Return the SHA-256 hash of every file under a directory, by relative path."""
    return {
        str(path.relative_to(directory)): hashlib.sha256(path.read_bytes()).hexdigest()
        for path in sorted(directory.rglob("*"))
        if path.is_file()
    }
