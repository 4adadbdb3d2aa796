"""Plans the faults of a run. The plan depends only on the seed, the kinds and the nodes."""

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from random import Random

from tests.tools.chaos.faults import KINDS, Claim, Kind

LEADER = 0
LEADER_SHARE = 0.6
"""A fault hurts most at the leader."""
SIZES = (1, 1, 2, 3)
"""How many faults an episode has."""
FIRST_KILL_SECONDS = 5.0
"""Long enough for the other nodes to elect a leader and commit writes that the old one misses."""


@dataclass(frozen=True)
class Planned:
    """One fault of an episode.

    :ivar victim: :data:`LEADER`, or the number of a follower from 1.
    :ivar seconds: the time until the next fault begins, or after the last one until they end.
    :ivar seed: determines the details of the fault.
    """

    kind: Kind
    victim: int
    seconds: float
    seed: int


def episodes(seed: int, kinds: Sequence[Kind], nodes: int) -> Iterator[list[Planned]]:
    """Yield episodes without end. Each is a group of faults that the design survives together.

    If ``kinds`` includes ``kill``, the first episode kills the leader, so that even a short run
    tests a failover. After that, the kinds are dealt like cards and occur about equally often.
    """
    if KINDS["kill"] in kinds:
        yield [Planned(KINDS["kill"], LEADER, FIRST_KILL_SECONDS, seed)]
    random = Random(f"{seed} schedule")
    deck: list[Kind] = []
    for size in (random.choice(SIZES) for _ in itertools.count()):
        deck = deck or random.sample(list(kinds), len(kinds))
        chosen: list[tuple[Kind, int]] = []
        for kind in list(deck):
            victim = LEADER if random.random() < LEADER_SHARE else random.randrange(1, nodes)
            if len(chosen) < size and all(_fit(kind, victim, *other) for other in chosen):
                chosen.append((kind, victim))
                deck.remove(kind)
        chosen.sort(key=lambda fault: list(KINDS).index(fault[0].name))
        times = [*(random.uniform(0, 2) for _ in chosen[1:]), random.uniform(3, 9)]
        yield [
            Planned(kind, victim, seconds, random.getrandbits(32))
            for (kind, victim), seconds in zip(chosen, times, strict=True)
        ]


def _fit(kind: Kind, victim: int, other: Kind, other_victim: int) -> bool:
    claims = {kind.claim, other.claim}
    if Claim.CLUSTER in claims or claims in ({Claim.VOTE}, {Claim.REDIS}):
        return False
    spares_nodes = Claim.NOTHING in claims or Claim.REDIS in claims
    return spares_nodes or (Claim.ALL_NODES not in claims and victim != other_victim)
