"""Targeted attacks on the leader lease, which random faults rarely exercise.

Each attack isolates a leader that may still trust its lease while the other nodes elect a new
leader and accept writes. Clients keep reading from the old leader, and any stale result is a
linearizability violation.
"""

from collections.abc import Callable

from raft.core.roles import Role
from raft.errors import Rejected
from raft.testing.sim.clients import Clients
from raft.testing.sim.cluster import Cluster, Node
from raft.testing.sim.nemesis import Nemesis
from raft.testing.sim.network import Network

READS = 40
"""The number of reads at the old leader, spread over two election timeouts."""


class LeaseAttack:
    """Injects one fault at a time to try to provoke a stale lease read."""

    def __init__(
        self, cluster: Cluster, network: Network, clients: Clients, nemesis: Nemesis
    ) -> None:
        self._cluster = cluster
        self._network = network
        self._clients = clients
        self._nemesis = nemesis
        self._timeout_ms = cluster.plan.config.election_timeout_ms
        self._rates = dict(
            zip(
                (f"n{number}" for number in range(1, len(cluster.plan.rates) + 1)),
                cluster.plan.rates,
                strict=True,
            )
        )
        self._busy_until_ms = 0

    def begin(self) -> None:
        """Schedule attacks on the leader's lease at random times, if this run has them enabled."""
        if self._cluster.plan.lease_attack_every_ms:
            self._cluster.repeat(self._cluster.plan.lease_attack_every_ms, self._attack)

    def _attack(self) -> None:
        cluster = self._cluster
        leader = cluster.any_leader()
        if leader is None or not leader.reachable or cluster.now < self._busy_until_ms:
            return
        slowest_nodes = [
            name for name, rate in self._rates.items() if rate == min(self._rates.values())
        ]
        if leader.id not in slowest_nodes and cluster.rng.random() < 0.8:
            # A slow clock makes a lease last longer.
            self._transfer(leader, cluster.rng.choice(slowest_nodes))
            return
        self._busy_until_ms = cluster.now + 8 * self._timeout_ms
        cluster.counts["attacks on a lease"] += 1
        cluster.rng.choice(self._attacks())(leader)

    def _attacks(self) -> tuple[Callable[[Node], None], ...]:
        return (
            self._freeze,
            self._cut_off,
            self._fake_crash,
            self._restart,
            self._isolate_during_transfer,
            self._delay_transfer,
            self._pause_followers,
        )

    def _cut_off(self, leader: Node) -> None:
        """Isolate the leader. Despite clock drift, its lease must expire before an election."""
        self._isolate(leader, 4 * self._timeout_ms)
        self._force_early_election(self._likely_successor(leader.id), until_ms=2 * self._timeout_ms)
        self._read_at_old_leader(leader, self._timeout_ms // 2)

    def _fake_crash(self, leader: Node) -> None:
        """Isolate the leader with a firewall that rejects connections, so that it seems dead."""
        self._isolate(leader, 4 * self._timeout_ms)
        delay_ms = self._cluster.plan.latency_ms_max + 1  # let messages in flight arrive first
        for node in self._cluster.nodes.values():
            if node is not leader:
                self._cluster.after(delay_ms, node.peer_seems_dead, leader.id)
        self._read_at_old_leader(leader, 0)

    def _freeze(self, leader: Node) -> None:
        """Pause and isolate the leader. Stale heartbeat responses must not extend its lease."""
        draw = self._cluster.rng.random
        delay_ms = int(draw() * self._cluster.plan.config.heartbeat_ms)
        duration_ms = int(draw() * self._timeout_ms * (4 if draw() < 0.8 else 100))
        self._schedule(delay_ms, leader, lambda: leader.pause(duration_ms))
        self._schedule(
            delay_ms + int(draw() * 20),
            None,
            lambda: self._isolate(leader, duration_ms + 3 * self._timeout_ms),
        )
        self._read_at_old_leader(leader, delay_ms + duration_ms)

    def _restart(self, leader: Node) -> None:
        """Disconnect one follower so that it starts an election, and restart the other followers.

        The restart makes them forget the leader's last heartbeat. Even so, they must not vote
        before the leader's lease has ended.
        """
        cluster = self._cluster
        timeout_ms = self._timeout_ms
        names = [name for name in sorted(cluster.nodes) if name != leader.id]
        disconnected = cluster.rng.choice(names)
        start_ms = 20 + int(cluster.rng.random() * timeout_ms)
        self._clients.quiet_until_ms = cluster.now + 100 + 2 * timeout_ms + start_ms

        def cut_one() -> None:
            self._nemesis.cut(
                {(leader.id, disconnected), (disconnected, leader.id)}, 3 * timeout_ms
            )

        def restart_others() -> None:
            for name in names:
                node = cluster.nodes[name]
                if name != disconnected and node.reachable:
                    node.crash()
                    node.start()
            self._clients.quiet_until_ms = cluster.now
            self._force_early_election(cluster.nodes[disconnected], until_ms=timeout_ms)
            self._isolate(leader, 3 * timeout_ms)

        self._schedule(100, leader, cut_one)
        self._schedule(100 + 2 * timeout_ms + start_ms, leader, restart_others)
        self._read_at_old_leader(leader, 100 + 2 * timeout_ms + start_ms)

    def _pause_followers(self, leader: Node) -> None:
        """Pause some followers for almost an election timeout.

        When they resume, they receive stale heartbeats just as another follower requests their
        votes.
        """
        cluster = self._cluster
        timeout_ms = self._timeout_ms
        draw = self._cluster.rng.random
        config = self._cluster.plan.config
        if leader.core is None:
            return
        voters = [
            name for name in sorted(leader.core.state.configuration.voter_ids) if name != leader.id
        ]
        cluster.rng.shuffle(voters)
        disconnected, paused_followers = voters[: len(voters) // 2], voters[len(voters) // 2 :]
        if not disconnected:
            return
        start_ms = 100 + 2 * timeout_ms + int(draw() * timeout_ms)
        # After a longer pause, the leader would step down.
        duration_ms = (
            timeout_ms
            - config.heartbeat_ms
            - config.tick_ms
            - 2 * cluster.plan.latency_ms_max
            - int(draw() * timeout_ms / 8)
        )

        self._clients.quiet_until_ms = cluster.now + start_ms + duration_ms

        def cut_some() -> None:
            self._nemesis.cut(
                {
                    link
                    for other in disconnected
                    for link in ((leader.id, other), (other, leader.id))
                },
                4 * timeout_ms,
            )

        def sleep() -> None:
            for name in paused_followers:
                if cluster.nodes[name].reachable:
                    cluster.nodes[name].pause(duration_ms)

        def wake() -> None:
            self._clients.quiet_until_ms = cluster.now
            self._force_early_election(
                self._likely_successor(leader.id, *paused_followers), until_ms=timeout_ms
            )
            self._fake_crash(leader)

        self._schedule(100, leader, cut_some)
        self._schedule(start_ms, leader, sleep)
        self._schedule(start_ms + duration_ms + cluster.plan.latency_ms_max + 1, leader, wake)

    def _isolate_during_transfer(self, leader: Node) -> None:
        """Start a leadership transfer, and isolate the leader once it sends TimeoutNow."""
        self._transfer(leader)
        incarnation = leader.incarnation
        end_ms = self._cluster.now + self._timeout_ms

        def wait() -> None:
            if (
                leader.core is None
                or leader.incarnation != incarnation
                or self._cluster.now > end_ms
            ):
                return
            if leader.core.state.timeout_now_sent:
                self._schedule(
                    self._cluster.plan.turn_ms_max + 1,
                    leader,
                    lambda: self._isolate(leader, 4 * self._timeout_ms),
                )
                self._read_at_old_leader(leader, 0)
            else:
                self._schedule(2, leader, wait)

        wait()

    def _delay_transfer(self, leader: Node) -> None:
        """Pause a transfer's target so that TimeoutNow arrives after the transfer times out."""
        late_ms = int(1.05 * self._timeout_ms) + self._cluster.plan.config.tick_ms * 2
        self._clients.quiet_until_ms = self._cluster.now + late_ms + 100
        target = self._transfer(leader)
        if target is not None and target.reachable:
            target.pause(late_ms)
        self._schedule(late_ms - 1, leader, lambda: self._isolate(leader, 4 * self._timeout_ms))
        self._read_at_old_leader(leader, late_ms)

    def _transfer(self, leader: Node, target: str = "") -> Node | None:
        """Transfer leadership (by default, to a random node).

        :returns: the target, or None if the request was rejected.
        """
        target = target or self._cluster.rng.choice(
            [name for name in sorted(self._cluster.nodes) if name != leader.id]
        )
        try:
            leader.transfer(target)
        except Rejected:
            return None
        return self._cluster.nodes[target]

    def _isolate(self, node: Node, duration_ms: int) -> None:
        others = [name for name in self._cluster.nodes if name != node.id]
        self._nemesis.cut(
            {link for other in others for link in ((node.id, other), (other, node.id))}, duration_ms
        )

    def _likely_successor(self, *without: str) -> Node:
        """Return the likely next leader, excluding the nodes in ``without``.

        That's the node with the fastest clock, with ties going to the most up-to-date log.
        """
        others = [node for node in self._cluster.nodes.values() if node.id not in without]

        def rank(node: Node) -> tuple[float, int, int]:
            log = node.core.state.log if node.core is not None else None
            return (
                (self._rates[node.id], log.last_term, log.last_index)
                if log is not None
                else (0.0, 0, 0)
            )

        return max(others, key=rank)

    def _force_early_election(self, node: Node, until_ms: int) -> None:
        """Make the node start elections as early as Raft allows, for the next ``until_ms``.

        A node that has recently heard from its leader still waits for the minimal election timeout.
        """
        for after_ms in range(1, until_ms, max(self._timeout_ms // 20, 1)):
            self._schedule(after_ms, node, lambda: self._expire_election_timer(node))

    def _expire_election_timer(self, node: Node) -> None:
        if node.core is None or node.core.role not in {Role.FOLLOWER, Role.PRE_CANDIDATE}:
            return
        state = node.core.state
        state.election_deadline = state.config.election_ticks
        if not state.votes_suppressed:
            state.election_elapsed = state.election_deadline

    def _read_at_old_leader(self, leader: Node, from_ms: int) -> None:
        """Try to provoke a stale read: send lease reads to the old leader, writes to the new one.

        This begins after ``from_ms`` and lasts two election timeouts.
        """
        step_ms = 2 * self._timeout_ms // READS
        for number in range(READS):
            self._schedule(
                from_ms + number * step_ms,
                leader,
                lambda: self._clients.read(leader, lease=True),
            )
            self._schedule(
                from_ms + number * step_ms, None, lambda: self._write_at_new_leader(leader)
            )

    def _write_at_new_leader(self, leader: Node) -> None:
        """Propose a command on the node that replaced ``leader``, if any.

        We avoid writing to the old leader, since nodes missing that entry could become unelectable.
        """
        node = self._cluster.any_leader()
        if node is not None and node is not leader and node.reachable:
            self._clients.propose(node, 1)

    def _schedule(self, delay_ms: int, node: Node | None, action: Callable[[], object]) -> None:
        """Schedule an action, to be skipped if faults have stopped or the node isn't running."""

        def act() -> None:
            if not self._network.healthy and (node is None or node.reachable):
                action()

        self._cluster.after(delay_ms, act)
