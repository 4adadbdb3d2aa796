"""Tests that a follower can tell from the log what happened to a batch that it forwarded."""

from dataclasses import replace

from raft.core.messages import AppendRequest, Message, ProposeRequest
from raft.core.model import Entry
from raft.runtime.tracing import Tracer
from raft.testing.scripts.cluster import QUICK, Cluster

T = QUICK.election_ticks


class Forwarding:
    """A cluster in which ``c`` has forwarded a batch that hasn't reached the leader ``a`` yet."""

    def __init__(self) -> None:
        self.cluster = cluster = Cluster("abc")
        cluster.elect("a")
        cluster.run(T)
        self.tracer = Tracer(cluster["c"])
        self.context = cluster.propose("c", b"first", b"second")
        self.tracer.begin(self.context)
        cluster.pump("c")
        self.request: Message = cluster.wire.pop()
        assert isinstance(self.request, ProposeRequest)

    def commit_without_the_follower(self) -> None:
        self.cluster.cut("a", "c", one_way=True)
        self.cluster.hand_over(self.request)
        self.cluster.run(2 * QUICK.heartbeat_ticks)

    def fail_over(self) -> dict[int, Entry | None]:
        """Replace ``a`` with ``b``, and return what the follower concludes."""
        self.cluster.cut("a")
        self.cluster.elect("b")
        self.cluster.run(T)
        log = self.cluster["c"].state.log
        return self.tracer.scan(log.entries_from(log.first_index, 1 << 20, log.commit))

    def wait_for_cancellation(self) -> list[bool]:
        """Return whether each of the leader's responses allows a retry."""
        self.cluster.run(T)
        self.tracer.tick()
        self.cluster.settle()
        return [response.retry for response in self.cluster.servers["c"].answers]


def test_a_batch_that_only_the_next_leader_received_is_found() -> None:
    forwarding = Forwarding()
    forwarding.commit_without_the_follower()
    entry = forwarding.fail_over()[forwarding.context]
    assert entry is not None
    assert entry.data == b"first"


def test_a_lost_batch_is_not_appended_if_its_leader_is_elected_again() -> None:
    forwarding = Forwarding()
    assert forwarding.fail_over() == {forwarding.context: None}
    cluster = forwarding.cluster
    cluster.heal()
    cluster.run(T)
    cluster["b"].transfer("a")
    cluster.run(T)
    assert cluster.leaders == ["a"]
    cluster.hand_over(forwarding.request)
    cluster.run(T)
    assert cluster.commands("a") == []


def test_a_batch_is_not_declared_lost_if_a_restart_erased_its_label() -> None:
    forwarding = Forwarding()
    forwarding.commit_without_the_follower()
    forwarding.cluster.restart("b")
    assert forwarding.fail_over() == {}
    assert forwarding.context not in forwarding.tracer


def test_a_batch_is_not_declared_lost_if_its_label_is_unknown() -> None:
    forwarding = Forwarding()

    def strip_labels(message: Message) -> bool:
        if isinstance(message, AppendRequest):
            forwarding.cluster.wire.append(replace(message, labels=(None,) * len(message.entries)))
        return isinstance(message, AppendRequest)

    forwarding.commit_without_the_follower()
    forwarding.cluster.drop = strip_labels
    assert forwarding.fail_over() == {}


def test_a_batch_is_not_declared_lost_if_a_snapshot_may_contain_it() -> None:
    forwarding = Forwarding()
    forwarding.commit_without_the_follower()
    forwarding.cluster.compact("b", 3)
    assert forwarding.fail_over() == {}
    assert forwarding.context not in forwarding.tracer


def test_a_canceled_batch_is_not_appended_if_it_arrives_later() -> None:
    forwarding = Forwarding()
    assert forwarding.wait_for_cancellation() == [True]
    forwarding.cluster.hand_over(forwarding.request)
    forwarding.cluster.run(T)
    assert forwarding.cluster.commands("a") == []


def test_an_appended_batch_cannot_be_canceled_even_after_compaction() -> None:
    forwarding = Forwarding()
    forwarding.cluster.hand_over(forwarding.request)
    assert forwarding.wait_for_cancellation() == []
    forwarding.cluster.compact("a", 3)
    assert forwarding.wait_for_cancellation() == []


def test_nothing_is_canceled_without_a_leader() -> None:
    forwarding = Forwarding()
    forwarding.cluster.cut("c")
    forwarding.cluster.run(2 * T)
    assert forwarding.wait_for_cancellation() == []
