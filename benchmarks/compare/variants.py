"""The published benchmark setup, and the variations of it that ``--variant`` selects."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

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
    """

    nodes: int = NODES
    settings: Mapping[str, str] = field(default_factory=dict)
    keys: Names = field(default_factory=lambda: KEYS)
    value_bytes: int = VALUE_BYTES


DEFAULT = Variant()
VARIANTS = {
    "leases": Variant(settings={"KVORUM_RAFT_LEASE_DRIFT_PERCENT": "10"}),
    "single": Variant(nodes=1),
    "one-token": Variant(keys=_keys([len(KEYS)])),
    "unequal-tokens": Variant(keys=_keys(2_780 // rank for rank in range(1, len(acl.TEAMS) + 1))),
    "large-values": Variant(value_bytes=4_096),
}
