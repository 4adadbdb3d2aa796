"""The published benchmark setup, and the variations of it that ``--variant`` selects."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from benchmarks import acl
from benchmarks.compare.dialects import VALUE_BYTES, Names

NODES = 3


def _keys(counts: Iterable[int]) -> Names:
    """Return the given number of keys for each team, in order."""
    teams = zip(acl.TEAMS, counts, strict=False)
    return [b"bench/%b%d" % (team, number) for team, count in teams for number in range(count)]


KEYS = _keys([500] * len(acl.TEAMS))


@dataclass(frozen=True)
class Variant:
    """A setup. Only kvorum uses ``nodes`` and ``settings``.

    :ivar keys: replaces :data:`KEYS`. Each token's share of the writes is its share of these keys.
    :ivar history_bytes: replaces kvorum's size limit for the history when it's filled.
    """

    nodes: int = NODES
    settings: Mapping[str, str] = field(default_factory=dict)
    keys: Names = field(default_factory=lambda: KEYS)
    value_bytes: int = VALUE_BYTES
    history_bytes: int | None = None


DEFAULT = Variant()
_SMALL = Variant(settings={"KVORUM_IDEMPOTENCY_BYTES": str(8 * 2**20)}, history_bytes=96 * 2**20)
"""Limits that fill faster, but still leave each team enough history to be trimmed as usual."""
VARIANTS = {
    "leases": Variant(settings={"KVORUM_RAFT_LEASE_DRIFT_PERCENT": "10"}),
    "single": Variant(nodes=1),
    "one-token": replace(_SMALL, keys=_keys([len(KEYS)])),
    "unequal-tokens": replace(_SMALL, keys=_keys(2_780 // rank for rank in range(1, 21))),
    "large-values": replace(_SMALL, value_bytes=4_096),
}
