"""Linearizable reads at the leader (ReadIndex: dissertation, section 6.4), in batches.

Each read waits until the leader has sent another round of heartbeats, and a quorum has answered
this round or a later one. The answers confirm that the leader was still the leader after the read
had arrived. So the read can be served.

While a round with reads is not confirmed yet, new reads wait together for the next round. Regular
heartbeats count as rounds, too. So if the messages of a round are lost, the next regular heartbeats
confirm the reads that wait for the lost round.
"""

from collections import deque
from dataclasses import dataclass

from raft.core.model import NodeId


@dataclass(frozen=True, slots=True)
class PendingRead:
    """A linearizable read that waits until a quorum confirms the leader. ``origin`` is the node
    that requested the read, and ``context`` is the id that ``origin`` gave to the request.
    """

    origin: NodeId
    context: int


@dataclass(frozen=True, slots=True)
class ReadRound:
    """Linearizable reads that wait for a quorum to answer the same round of heartbeats. ``index``
    is the commit index at the beginning of the round.
    """

    round: int
    index: int
    reads: tuple[PendingRead, ...]


class ReadQueue:
    """The reads that wait at a leader, in one term. Before the leader answers them, a quorum must
    answer a round of heartbeats, which confirms that this node is still the leader.

    :ivar round: the number of the last round that was begun.
    :ivar confirmed: the number of the last round that was confirmed.
    """

    def __init__(self) -> None:
        self.round = 0
        self.confirmed = 0
        self._waiting: list[PendingRead] = []
        self._rounds: deque[ReadRound] = deque()

    @property
    def wants_round(self) -> bool:
        """Whether the leader should begin a round of heartbeats now: new reads are waiting, and no
        earlier reads still wait for the answers to their heartbeats.
        """
        return bool(self._waiting) and not self._rounds

    def add(self, read: PendingRead) -> None:
        """Queue a linearizable read until the next round of heartbeats confirms the leader."""
        self._waiting.append(read)

    def begin_round(self, commit: int, *, take_reads: bool) -> int:
        """Record that the leader begins a round of heartbeats, which can confirm waiting reads.

        :param commit: the current commit index.
        :param take_reads: whether the waiting reads join this round. Pass False until the leader
            has committed an entry of its own term. Before that, its commit index may be too low.
        :returns: the number of the round.
        """
        self.round += 1
        if take_reads and self._waiting:
            self._rounds.append(ReadRound(self.round, commit, tuple(self._waiting)))
            self._waiting.clear()
        return self.round

    def confirm(self, round_: int) -> list[ReadRound]:
        """Record that a quorum has answered the heartbeats numbered ``round_``, or later ones.

        :returns: the rounds whose reads may now be served.
        """
        self.confirmed = max(self.confirmed, round_)
        confirmed = []
        while self._rounds and self._rounds[0].round <= round_:
            confirmed.append(self._rounds.popleft())
        return confirmed

    def drain(self) -> list[PendingRead]:
        """Remove and return all unconfirmed reads, because the leader steps down."""
        reads = [read for round_ in self._rounds for read in round_.reads] + self._waiting
        self._rounds.clear()
        self._waiting = []
        return reads
