"""The rules for trimming a full history, checked against a model after every log entry.

Replicas must agree on these rules, so they can only change with a new feature level.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from itertools import count
from random import Random
from sqlite3 import Connection
from typing import NamedTuple

import pytest

from service.domain.commands import Command, KvDelete, KvPut, Txn, TxnOperation
from service.domain.history import SetRetention, TrimHistory
from service.domain.levels import BULK_TRIMMING_LEVEL
from service.domain.origin import Origin
from service.features.history import retention, writer_trimming
from service.features.history.removal import RECENT_REVISIONS
from tests.support.history_shares import check_shares
from tests.support.state_node import Node, entry

LIMIT_BYTES = 100_000
TIED_BYTES_MIN = 8_000
WEIGHTS = [(1, 1, 1, 1), (6, 5, 4, 1), (5, 5, 5, 1, 1, 1)]
"""How often each token writes."""


class Revision(NamedTuple):
    """A revision. Sorting these puts them in log order."""

    at: int
    key: bytes
    writer: int


class History:
    """The model's view of the history at one log index."""

    def __init__(self, connection: Connection) -> None:
        query = "SELECT at, key, actor FROM revisions JOIN changes USING (at) ORDER BY at, key"
        self.revisions = list(map(Revision._make, connection.execute(query)))
        shares = connection.execute("SELECT id, record_bytes, value_bytes FROM writers").fetchall()
        self.sizes = {writer: record + value for writer, record, value in shares}
        self.mostly_values = {writer for writer, record, value in shares if value > 3 * record}
        newer = Counter[bytes]()
        self.surplus = set[Revision]()
        for revision in reversed(self.revisions):
            if newer[revision.key] >= RECENT_REVISIONS:
                self.surplus.add(revision)
            newer[revision.key] += 1

    def tied(self) -> set[int]:
        """Return the tokens to trim together, which must hold at least half of the history."""
        smallest = max(TIED_BYTES_MIN, max(self.sizes.values()) * 15 // 16)
        tied = {writer for writer, size in self.sizes.items() if size >= smallest}
        tied -= self.mostly_values
        is_half = 2 * sum(self.sizes[writer] for writer in tied) >= sum(self.sizes.values())
        return tied if len(tied) > 1 and is_half else set()


def writes(rng: Random, weights: tuple[int, ...], large_token: int | None) -> Iterator[Command]:
    """Yield each token's writes to its own keys, most of which go to its two busy ones."""
    for number in count():
        (token,) = rng.choices(range(len(weights)), weights)
        origin = Origin(f"token-{token}")
        value = (b"%d" % number).ljust(600 if token == large_token else 0)
        busy = [b"%d/busy/%d" % (token, key) for key in range(2)]
        slow = b"%d/slow/%d" % (token, rng.randrange(6))
        choices: list[Command] = [
            KvPut(rng.choice(busy), value, origin=origin),
            KvPut(slow, value, origin=origin),
            KvDelete(slow, origin=origin),
            Txn([TxnOperation("set", key, value) for key in (*busy, slow)], origin),
        ]
        yield rng.choices(choices, [12, 2, 1, 2])[0]


def check_trim(before: History, after: History, level: int) -> int:
    """Check one step of trimming, and return how many tokens lost revisions."""
    lost = set(before.revisions).difference(after.revisions)
    losers = {revision.writer for revision in lost}

    # A key loses its oldest revisions first, and its newest ten only if its token has no others.
    oldest_kept = {revision.key: revision.at for revision in reversed(after.revisions)}
    assert all(at < oldest_kept.get(key, at + 1) for at, key, _ in lost)
    exhausted = {revision.writer for revision in lost - before.surplus}
    assert exhausted.isdisjoint(revision.writer for revision in after.surplus)

    tied = before.tied() if level >= BULK_TRIMMING_LEVEL else set()
    if not tied:
        largest = max(before.sizes.values())
        assert all(before.sizes[writer] >= largest * 7 // 8 for writer in losers)
        return len(losers)

    # Only the tied tokens shrink, and they lose their surplus revisions in log order. A slow key's
    # revision may have to wait, since it can become surplus after trimming has passed it.
    assert {writer for writer, size in before.sizes.items() if after.sizes[writer] < size} <= tied
    assert lost <= before.surplus
    busy = [each for each in before.revisions if each.writer in tied and b"busy" in each.key]
    assert [each in lost for each in busy] == sorted((each in lost for each in busy), reverse=True)
    return len(losers)


def apply(node: Node, commands: list[Command]) -> None:
    """Apply commands as one batch."""
    entries = enumerate(map(entry, commands), node.machine.applied_index + 1)
    node.machine.on_failed = lambda failed: pytest.fail(failed.reason)
    node.machine.apply([(index, 1, data) for index, data in entries])


@pytest.mark.parametrize(
    ("initial_level", "seed"),
    [
        pytest.param(8, 0, marks=pytest.mark.gate),
        *(pytest.param(9, seed, marks=pytest.mark.gate) for seed in range(2)),
        *(pytest.param(9, seed, marks=pytest.mark.slow) for seed in range(2, 18)),
    ],
)
def test_trimming_follows_the_model(
    make_node: Callable[[str], Node], monkeypatch: pytest.MonkeyPatch, initial_level: int, seed: int
) -> None:
    """Tied tokens are only trimmed together from level 9, and replicas always agree."""
    rng = Random(seed)
    # With this budget, each log entry trims a single step.
    monkeypatch.setattr(retention, "ROWS_MAX", 16)
    monkeypatch.setattr(retention, "TIED_BYTES_MIN", TIED_BYTES_MIN)
    monkeypatch.setattr(writer_trimming, "SCANNED_INDEXES", rng.choice([8, 8_192]))
    leader, follower = make_node("leader"), make_node("follower")
    follower.machine._connection.execute("PRAGMA reverse_unordered_selects = 1")
    state = leader.machine._connection
    large_token = 0 if seed % 4 == 3 else None
    weights = WEIGHTS[seed % len(WEIGHTS)]
    stream = writes(rng, weights, large_token)
    log: list[Command] = [SetRetention(bytes_max=LIMIT_BYTES)]
    apply(leader, log)
    losers = Counter[int]()
    while losers.total() < 150:
        log += (batch := [next(stream) for _ in range(rng.randint(1, 80))])
        apply(leader, batch)
        after = History(state)
        while retention.is_due(0, state):
            log.append(TrimHistory(0))
            apply(leader, log[-1:])
            before, after = after, History(state)
            losers[check_trim(before, after, initial_level)] += 1
            assert losers.total() < 1_000, "trimming makes no progress"
        check_shares(state)
    if initial_level < BULK_TRIMMING_LEVEL:
        assert max(losers) == 1
    elif large_token is None and weights[0] == weights[1]:
        # Only tokens that write at the same rate have their oldest revisions side by side.
        assert max(losers) > 1, "no step trimmed several tokens"
    apply(follower, log)
    assert follower.machine.digest() == leader.machine.digest()
