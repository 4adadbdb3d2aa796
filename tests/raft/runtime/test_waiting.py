"""Unit tests for pending proposals, pending reads, and the worker queue."""

from collections.abc import Sequence

from raft import (
    ApplyTimeout,
    DeadlinePassed,
    Entry,
    LeadershipLost,
    NodeStopped,
    NotLeader,
    OutcomeUnknown,
    ProposalTimeout,
    RaftError,
    ReadRejected,
    Rejected,
)
from raft.core.messages import ProposeResponse
from raft.core.model import HardState
from raft.core.ready import Appended, ReadState, Ready
from raft.ports.storage import WriteBatch
from raft.runtime.applier import Applied
from raft.runtime.disk import _merge
from raft.runtime.inbox import Inbox, Task
from raft.runtime.proposals import FORWARDED_MAX, Batch, Proposals
from raft.runtime.reads import Read, Reads
from raft.testing.scripts.cluster import entries
from tests.support.proposals import untraced_proposals


class OutcomeRecorder:
    """A callback that records a caller's outcome and fails if it's called twice."""

    def __init__(self) -> None:
        self.outcomes: list[object] = []

    def __call__(self, outcome: Sequence[bytes] | int | RaftError) -> None:
        self.outcomes.append(outcome)
        assert len(self.outcomes) == 1, self.outcomes

    @property
    def error(self) -> type:
        """The type of the recorded outcome."""
        return type(self.outcomes[0])


def batch(context: int, told: OutcomeRecorder, deadline: float = 10.0, count: int = 1) -> Batch:
    return Batch(context, [b"x"] * count, told, deadline, 0.0)


def applied(found: tuple[Entry, ...]) -> Applied:
    """Simulate applied entries, using each entry's index as its result."""
    return Applied(found, [b"%d" % item.index for item in found])


def in_log(
    proposals: Proposals,
    context: int,
    first: int,
    *,
    told: OutcomeRecorder,
    term: int = 1,
    count: int = 1,
) -> None:
    """Register a local batch that has been appended to the log."""
    proposals.submitted(batch(context, told, count=count))
    proposals.appended(Appended("a", context, first, count, term))


def asked(_name: int) -> None:
    """Stub for a read index request that is accepted."""


def nobody_leads(_name: int) -> None:
    """Stub for a read index request when there is no leader."""
    raise NotLeader


def test_a_batch_completes_when_its_last_entry_is_applied() -> None:
    proposals = untraced_proposals()
    told = OutcomeRecorder()
    in_log(proposals, 1, 2, told=told, count=3)
    proposals.applied(applied(entries(1, 1, first=1)))
    assert told.outcomes == []
    proposals.applied(applied(entries(1, 1, 1, first=3)))
    assert told.outcomes == [(b"2", b"3", b"4")]
    assert proposals.waiting == 0


def test_a_batch_overwritten_in_another_term_has_an_unknown_outcome() -> None:
    proposals = untraced_proposals()
    lost = OutcomeRecorder()
    kept = OutcomeRecorder()
    in_log(proposals, 1, 2, told=lost)
    in_log(proposals, 2, 3, told=kept, term=2)
    proposals.applied(applied(entries(2, 2, first=2)))
    assert lost.error is LeadershipLost
    assert kept.outcomes == [(b"3",)]


def test_a_batch_for_any_leader_is_only_resent_if_none_of_it_has_committed() -> None:
    proposals = untraced_proposals()
    told = OutcomeRecorder()
    partial, lost = batch(1, told, count=2), batch(2, OutcomeRecorder(), count=2)
    for first, pending in ((2, partial), (4, lost)):
        pending.any_leader = True
        proposals.appended(Appended("a", pending.context, first, 2, 1), pending)
    proposals.applied(applied(entries(1, 2, first=2)))
    assert told.error is LeadershipLost
    assert (proposals.next_held(), proposals.waiting) == (lost, 0)


def test_a_proposal_has_an_unknown_outcome_if_a_snapshot_replaces_its_entries() -> None:
    proposals = untraced_proposals()
    told = OutcomeRecorder()
    in_log(proposals, 1, 2, told=told)
    in_log(proposals, 2, 9, told=OutcomeRecorder())
    proposals.applied(applied(entries(1, first=9)))
    assert told.error is LeadershipLost


def test_a_pending_proposal_fails_when_a_later_one_takes_its_log_index() -> None:
    """This happens when the entry is truncated and the node later becomes leader again."""
    proposals = untraced_proposals()
    told = OutcomeRecorder()
    later = OutcomeRecorder()
    in_log(proposals, 1, 5, told=told)
    in_log(proposals, 2, 4, told=later, term=3)
    assert told.error is LeadershipLost
    assert later.outcomes == []


def test_the_response_to_a_forwarded_batch_reaches_its_caller() -> None:
    proposals = untraced_proposals()
    told = {context: OutcomeRecorder() for context in range(1, 5)}
    for context, outcome in told.items():
        proposals.forwarded(batch(context, outcome), "b")
    assert proposals.on_response(ProposeResponse("b", "a", 1, 1, (b"r",))) is None
    assert proposals.on_response(ProposeResponse("b", "a", 1, 2, (), "no room")) is None
    assert proposals.on_response(ProposeResponse("b", "a", 1, 3, (), "gone", unknown=True)) is None
    again = proposals.on_response(ProposeResponse("b", "a", 1, 4, (), "not the leader", retry=True))
    assert proposals.on_response(ProposeResponse("b", "a", 1, 4, (b"twice",))) is None
    assert again is not None
    assert again.context == 4
    assert told[1].outcomes == [(b"r",)]
    assert (told[2].error, told[3].error) == (Rejected, OutcomeUnknown)
    assert told[4].outcomes == []


def test_on_timeout_unsent_proposals_fail_and_sent_ones_have_an_unknown_outcome() -> None:
    proposals = untraced_proposals()
    held = OutcomeRecorder()
    sent = OutcomeRecorder()
    handed = OutcomeRecorder()
    logged = OutcomeRecorder()
    proposals.hold(batch(1, OutcomeRecorder(), deadline=99))
    proposals.hold(batch(2, held))
    proposals.forwarded(batch(3, sent), "b")
    proposals.submitted(batch(4, handed))
    in_log(proposals, 5, 2, told=logged)
    proposals.on_leader_change(5.0)
    proposals.expire(5.9)
    assert proposals.waiting == 5
    proposals.expire(6.0)
    assert (sent.error, handed.error, logged.error) == (ProposalTimeout,) * 3
    assert held.outcomes == []
    proposals.expire(10.0)
    assert held.error is NotLeader
    assert proposals.waiting == 1


def test_a_proposal_refused_by_the_old_leader_is_retried_with_its_full_deadline() -> None:
    """The shorter timeout after a leader change only applies to the attempt that was in flight."""
    proposals = untraced_proposals()
    told = OutcomeRecorder()
    proposals.forwarded(refused := batch(1, told), "b")
    proposals.on_leader_change(5.0)
    assert proposals.on_response(ProposeResponse("b", "a", 1, 1, (), retry=True)) is refused
    proposals.hold(refused)
    proposals.forwarded(proposals.next_held(), "c")
    proposals.expire(9.9)
    assert told.outcomes == []


def test_a_broken_connection_fails_only_the_batches_forwarded_over_it() -> None:
    proposals = untraced_proposals()
    gone = OutcomeRecorder()
    there = OutcomeRecorder()
    proposals.forwarded(batch(1, gone), "b")
    proposals.forwarded(batch(2, there), "c")
    proposals.unreachable("b")
    assert gone.error is OutcomeUnknown
    assert there.outcomes == []


def test_forwarded_batches_are_limited_in_number_and_bytes() -> None:
    proposals = untraced_proposals()
    assert proposals.may_forward(500, 100)
    proposals.forwarded(Batch(1, (), OutcomeRecorder(), 9.0, 0.0, size=60), "b")
    assert (proposals.may_forward(40, 100), proposals.may_forward(41, 100)) == (True, False)
    proposals.hold(Batch(2, (), OutcomeRecorder(), 9.0, 0.0, size=7))
    assert proposals.pending_bytes == 67
    proposals.on_response(ProposeResponse("b", "a", 1, 1, (b"r",)))
    assert (proposals.pending_bytes, proposals.may_forward(500, 100)) == (7, True)
    for context in range(FORWARDED_MAX):
        proposals.forwarded(batch(context, OutcomeRecorder()), "b")
    assert not proposals.may_forward(0, 100)
    proposals.unreachable("b")
    assert proposals.may_forward(0, 100)
    proposals.expire(9.0, "b")
    assert (proposals.pending_bytes, proposals.waiting) == (0, 0)


def test_the_timeout_of_an_unsent_batch_names_its_cause() -> None:
    for leader, error in ((None, NotLeader), ("b", DeadlinePassed)):
        proposals = untraced_proposals()
        told = OutcomeRecorder()
        proposals.hold(batch(1, told, deadline=1.0))
        proposals.expire(1.0, leader)
        assert told.error is error


def test_on_shutdown_unsent_proposals_fail_and_sent_ones_have_an_unknown_outcome() -> None:
    proposals = untraced_proposals()
    held = OutcomeRecorder()
    sent = OutcomeRecorder()
    handed = OutcomeRecorder()
    logged = OutcomeRecorder()
    proposals.hold(batch(1, held))
    proposals.forwarded(batch(2, sent), "b")
    proposals.submitted(batch(3, handed))
    in_log(proposals, 4, 2, told=logged)
    proposals.stop()
    assert [outcome.error for outcome in (held, sent, handed, logged)] == [
        NodeStopped,
        LeadershipLost,
        LeadershipLost,
        LeadershipLost,
    ]
    assert proposals.waiting == 0


def test_a_read_completes_once_its_read_index_is_confirmed_and_applied() -> None:
    reads = Reads(1.0)
    now = OutcomeRecorder()
    later = OutcomeRecorder()
    reads.add(Read(now, 10.0))
    reads.request_index(asked, 1, 0.0)
    reads.add(Read(later, 10.0))
    reads.request_index(asked, 2, 0.0)
    assert reads.waiting == 2
    reads.on_response(ReadState(1, 5), applied=5)
    reads.on_response(ReadState(2, 7), applied=5)
    assert (now.outcomes, later.outcomes) == ([5], [])
    reads.applied(6)
    reads.applied(8)
    assert later.outcomes == [8]
    assert reads.waiting == 0


def test_reads_are_retried_until_their_deadline() -> None:
    reads = Reads(1.0)
    told = OutcomeRecorder()
    reads.add(Read(told, 10.0))
    reads.request_index(asked, 1, 0.0)
    reads.on_response(ReadState(1, 0), applied=5)
    reads.requeue_held()
    assert reads.has_new
    reads.request_index(asked, 2, 2.0)
    reads.expire(2.5)
    assert not reads.has_new
    reads.expire(3.0)
    reads.requeue_held()
    assert reads.has_new
    reads.request_index(nobody_leads, 3, 3.0)
    reads.expire(10.0)
    assert told.error is NotLeader
    reads.on_response(ReadState(2, 9), applied=9)  # too late: the read has timed out


def test_a_read_ends_at_its_own_deadline() -> None:
    reads = Reads(10.0)
    early = OutcomeRecorder()
    late = OutcomeRecorder()
    reads.add(Read(early, 2.0))
    reads.add(Read(late, 50.0))
    reads.request_index(asked, 1, 0.0)
    reads.expire(2.0)
    assert early.error is ReadRejected
    assert (late.outcomes, reads.waiting) == ([], 1)
    reads.on_response(ReadState(1, 5), applied=5)
    assert late.outcomes == [5]


def test_a_read_whose_index_is_never_reached_is_refused() -> None:
    reads = Reads(1.0)
    early = OutcomeRecorder()
    late = OutcomeRecorder()
    for context, (told, deadline) in enumerate(((early, 5.0), (late, 50.0))):
        reads.add(Read(told, deadline))
        reads.request_index(asked, context, 0.0)
        reads.on_response(ReadState(context, 9), applied=0)
    reads.expire(5.0)
    assert early.error is ApplyTimeout
    reads.stop()
    assert late.error is ReadRejected


def test_the_work_queue_batches_items_in_order_but_returns_each_task_alone() -> None:
    inbox: Inbox[int] = Inbox()
    task = Task(lambda: None, lambda _result: None)
    for item in (1, 2, 3, 4):
        inbox.put(item)
    inbox.put(task)
    inbox.put(5)
    inbox.close()
    assert [inbox.pop(3) for _ in range(5)] == [[1, 2, 3], [4], task, [5], None]


def test_merged_disk_writes_have_the_same_effect_as_separate_ones() -> None:
    first, second = HardState(1), HardState(2, "b")
    readies = [
        Ready(1, hard_state=first, entries=entries(1, 1, 1, first=4)),
        Ready(2, entries=entries(2, 2, first=5)),
        Ready(3, hard_state=second),
        Ready(4, entries=entries(2, first=7)),
    ]
    assert _merge(readies) == WriteBatch(second, (*entries(1, first=4), *entries(2, 2, 2, first=5)))
    assert _merge(readies[:1]) == WriteBatch(first, entries(1, 1, 1, first=4))
    assert _merge(
        [Ready(1, entries=entries(1, first=9)), Ready(2, entries=entries(2, 2, first=8))]
    ).entries == entries(2, 2, first=8)


def test_a_retried_read_gets_a_longer_timeout_than_its_first_attempt() -> None:
    """Otherwise, a read could never succeed if every response took longer than the first
    timeout.
    """
    reads = Reads(1.0)
    told = OutcomeRecorder()
    reads.add(Read(told, deadline=10.0))
    for context, asked in ((1, 0.0), (2, 1.5)):
        reads.requeue_held()
        reads.request_index(lambda _context: None, context, asked)
        reads.expire(asked + 1.4)
        reads.on_response(ReadState(context, 7), applied=7)
    assert told.outcomes == [7]
