"""Runs a scenario and records the ground truth about its instances."""

import math
from collections import Counter
from collections.abc import Callable

from service.features.rollouts.evaluation.evaluator import Decision
from tests.tools.rollouts.cluster import Cluster
from tests.tools.rollouts.instances import JOB, Instance
from tests.tools.rollouts.scenario import LOOPS, PROBES, Scenario, Traffic

DAY = 86_400
WARM_UP_SECONDS = 200
REFUSED = "refused"
ENDLESS = "endless"
QUIET_SHARE = 1.0
"""The leader's polling interval while idle, as a fraction of the idle time so far."""


class World:
    """A warmed-up fleet and its cluster. Statistics cover the last attempt unless noted.

    :ivar harmed: when the change started causing a lasting failure, by machine.
    :ivar reached: the instances in the last group that received the change.
    :ivar spread: the peak number of those at one time, excluding any that had left.
    :ivar exposed: every instance that received the change in any attempt.
    :ivar restarts: the peak number of simultaneous restarts, by group.
    :ivar smallest: the minimum fleet size.
    """

    def __init__(self, scenario: Scenario) -> None:
        self.scenario = scenario
        self.cluster = Cluster(scenario)
        self.random = self.cluster.random
        self.after = self.cluster.after
        self.instances: list[Instance] = []
        self.harmed: dict[tuple[int, int], float] = {}
        self.reached: set[Instance] = set()
        self.spread = 0
        self.exposed: set[Instance] = set()
        self.restarts = Counter[int]()
        self.smallest = sum(scenario.groups)
        self._doomed: dict[Instance, int] = {}
        self._hits = Counter[tuple[int, int]]()
        self._hit_at = -math.inf
        for group, size in enumerate(scenario.groups):
            for place in range(size):
                self.add((group, place))
        if scenario.traffic:
            self._start_traffic(scenario.traffic)
        self.cluster.advance(WARM_UP_SECONDS)
        self._plan_events()
        self._plan_jobs()
        self._play_past()

    def roll_out(self) -> Decision:
        """Run one attempt to its end."""
        cluster = self.cluster
        scenario = self.scenario
        self.harmed = {}
        self.reached = set()
        self.spread = 0
        self._hits = Counter()
        cluster.advance(max(cluster.now, cluster.elected_at))
        self._report()
        if not cluster.begin():
            return Decision(REFUSED)
        chosen = set[bytes]()
        revision = cluster.revision
        decision = None
        active_at = cluster.now
        deadline = cluster.now + scenario.confirm + 200 * max(scenario.bake, 60)
        while cluster.now < deadline:
            for instance in self.instances:
                if revision != cluster.revision or (instance.id in chosen) != (
                    instance.id in cluster.chosen
                ):
                    self.after(self.random.uniform(0, instance.interval), instance.follow)
                    self._on_change(instance)
            if decision:
                return decision
            chosen = cluster.chosen
            revision = cluster.revision
            now = cluster.now
            pause = self.random.uniform(0.25, 3)
            longest = 5 if now < self._hit_at + 150 else scenario.bake / 3
            until = now + max(pause, min(QUIET_SHARE * (now - active_at), longest))
            if cluster.timers and cluster.timers[0][0] <= until:
                active_at = max(now + pause, cluster.timers[0][0])
                # A real leader has also seen the last reports before the event.
                until = active_at if active_at < now + 5 else active_at - 1
            if scenario.traffic and not cluster.rollout.written:
                # Any report can cross the error rate threshold, so the leader must see them all.
                until = min(until, now + 1)
            cluster.advance(until)
            self._report()
            decision = cluster.look()
        return Decision(ENDLESS)

    def repair(self) -> None:
        """Restart the instances that the first attempt took down, and wait until the retry."""
        for instance in self.instances:
            self.after(self.random.uniform(0, self.scenario.retry), instance.start)
            instance.is_down = False
            instance.recover("starved")
        self.cluster.advance(self.cluster.now + self.scenario.retry)

    def _report(self) -> None:
        for instance in self.instances:
            instance.report()
        if self.scenario.restart:
            now = self.cluster.now
            self.restarts |= Counter(
                other.machine[0] for other in self.instances if other.restarting_until > now
            )

    # --- traffic

    def _start_traffic(self, traffic: Traffic) -> None:
        for seconds in range(10, WARM_UP_SECONDS, 10):
            self.after(seconds, self._report)
        if traffic.is_bursty:
            self._set_demand(self.random.choice([0, 2]))
        if traffic.scans:
            self._scan(traffic.scans / self.scenario.bake)

    def _set_demand(self, demand: int) -> None:
        self._report()
        self.cluster.demand = demand
        self.after(self.random.expovariate(1 / 300), self._set_demand, 2 - demand)

    def _scan(self, scans_per_second: float) -> None:
        for instance in self.instances:
            if instance.id in self.cluster.chosen:
                instance.scan(200)
        self.after(self.random.expovariate(scans_per_second), self._scan, scans_per_second)

    # --- instances come and go

    def add(self, machine: tuple[int, int]) -> Instance:
        """Start an instance with a new name."""
        self.instances.append(instance := Instance(self.cluster, machine, self._on_change))
        instance.rejects = self.scenario.harm == "rejects" and self._is_victim(instance)
        instance.start()
        if "flapping" in self.scenario.events and self.random.random() < 0.3:
            self.after(self.random.uniform(30, 120), self._flap, instance)
        return instance

    def remove(self, instance: Instance, gap: float = math.inf, how: str = "signal") -> None:
        """Stop an instance and replace it after ``gap`` seconds."""
        if instance in self.instances:
            instance.end(how)
            instance.is_down = True
            self.instances.remove(instance)
            self.reached -= {instance} if how == "signal" else set()
            self.smallest = min(self.smallest, len(self.instances))
            self.after(gap, self.add, instance.machine)

    def restart(self, instance: Instance, how: str, gap: float) -> None:
        """Stop a process, which its parent or supervisor restarts after ``gap`` seconds."""
        instance.end(how, 1)
        self.after(gap, instance.start)

    def stop(self, instance: Instance, gap: float) -> None:
        """Send SIGTERM to all processes, and start them under the same name after ``gap`` s."""
        instance.end("signal")
        self.after(gap, instance.start)

    def deploy(self, seconds: float) -> None:
        """Replace all instances within this time, the oldest first."""
        for place, instance in enumerate(other for other in self.instances if other.machine != JOB):
            self.after(seconds * place / len(self.instances), self.remove, instance, 0)

    def _scale(self, like: Instance) -> None:
        members = [instance for instance in self.instances if instance.group == like.group]
        size = self.scenario.groups[like.machine[0]] if like.machine[0] >= 0 else len(members)
        wanted = math.ceil(size * self.random.uniform(0.5, 1.5))
        for instance in members[wanted:]:
            self.remove(instance)
        for place in range(len(members), wanted):
            self.add((like.machine[0], place))

    def _plan_events(self) -> None:
        """Give each kind of event its mean interval, and its effect on a random instance."""
        scenario = self.scenario
        between = self.random.uniform
        size = len(self.instances)
        length = 4 * scenario.bake + scenario.confirm + 60
        kinds: list[tuple[str, float, Callable[[Instance], object]]] = [
            ("scaling", length / 2, self._scale),
            ("evictions", length / 3, lambda instance: self.remove(instance, between(0, 20))),
            ("jobs", length / 6, lambda _: self._run_job(between(1, 40))),
            (
                "recycling",
                length / 10,
                lambda instance: self.restart(instance, "return", between(0, 3)),
            ),
            ("late reports", length / 5, self._stall),
            ("new leaders", length, lambda _: self._fail_node(is_leader=True)),
            ("lost nodes", length, lambda _: self._fail_node(is_leader=False)),
            ("noise", DAY / size, lambda instance: instance.fall_ill("noise", between(10, 20))),
            (
                "noise",
                7 * DAY / size,
                lambda instance: self.restart(instance, "kill", between(1, 10)),
            ),
            (
                "noise",
                14 * DAY / size,
                lambda instance: self.remove(instance, between(10, 300), "kill"),
            ),
            ("noise", 7 * DAY, lambda _: self._infect(self.instances, "noise", 12)),
        ]
        for kind, mean, action in kinds:
            if kind in scenario.events:
                self.after(self.random.expovariate(1 / mean), self._repeat, kind, mean, action)
        if "deployment" in scenario.events:
            self.after(between(0, length / 2), self.deploy, between(5, 120))
        for place in range(2 * ("new group" in scenario.events)):
            self.after(between(0, length), self.add, (-2, place))
        for _ in range(scenario.events.count("rolling restart")):
            self.after(between(0, length - 60), self._restart_all, between(5, 120))

    def _restart_all(self, seconds: float) -> None:
        for place, instance in enumerate(self.instances):
            gap = self.random.uniform(1, 8)
            self.after(seconds * place / len(self.instances), self.stop, instance, gap)

    def _plan_jobs(self) -> None:
        between = self.random.uniform
        if "cron job" in self.scenario.events:
            self._run_cron_job(self.add(JOB), self.random.choice([60, 300]), between(1, 40))
        if "slow jobs" in self.scenario.events:
            self.after(between(0, 300), self._run_slow_jobs)

    def _run_job(self, seconds: float) -> None:
        self.after(seconds, self.remove, self.add(JOB), math.inf, "return")

    def _run_slow_jobs(self) -> None:
        self._run_job(self.random.uniform(70, 280))
        self.after(300, self._run_slow_jobs)

    def _run_cron_job(self, job: Instance, period: float, seconds: float) -> None:
        job.start()
        self.after(seconds, job.end, "return")
        self.after(period, self._run_cron_job, job, period, seconds)

    def _play_past(self) -> None:
        """Play the events that come before the rollout."""
        cluster = self.cluster
        events = self.scenario.events
        between = self.random.uniform
        if "long past" in events:
            for _ in range(self.random.randrange(30, 45)):
                cluster.advance(cluster.now + 20)
                self._report()
        if "outage" in events:
            self._infect(self.instances, "outage", 12)
            cluster.advance(cluster.now + between(30, 500))
        if "illness" in events:
            count = math.ceil(len(self.instances) * between(0.2, 0.9))
            self._infect(self.instances[1 : 1 + count], "old values")
            cluster.advance(cluster.now + 60)
        if "crashing" in events:
            for instance in self.instances[1::3]:
                self.after(between(0, 60), self._crash_without_change, instance)
            cluster.advance(cluster.now + 200)

    def _repeat(self, kind: str, mean: float, action: Callable[[Instance], object]) -> None:
        if lasting := [
            instance
            for instance in self.instances
            if instance.machine != JOB and instance.processes
        ]:
            action(self.random.choice(lasting))
        self._hit_at = self.cluster.now if kind == "noise" else self._hit_at
        self.after(self.random.expovariate(1 / mean), self._repeat, kind, mean, action)

    # --- failures

    def _stall(self, instance: Instance) -> None:
        if self.cluster.now > instance.muted_until + 10:  # a longer silence would be a failure
            instance.stall(self.random.uniform(1, 15))

    def _fail_node(self, *, is_leader: bool) -> None:
        self._report()
        if is_leader:
            self.cluster.lose_leader(self.random.uniform(1, 8))
        lost = self.cluster.lose_node() if "lost nodes" in self.scenario.events else set()
        for instance in self.instances:
            if any(process.key in lost for process in instance.processes):
                instance.muted_until = max(
                    instance.muted_until, self.cluster.now + self.random.uniform(0, 8)
                )

    def _infect(self, instances: list[Instance], cause: str, seconds: float = math.inf) -> None:
        for instance in instances:
            instance.fall_ill(cause, seconds)

    def _flap(self, instance: Instance) -> None:
        if not any(process.has_change for process in instance.processes):
            instance.fall_ill("old values", 15)
        if instance in self.instances:
            self.after(self.random.uniform(30, 120), self._flap, instance)

    def _crash_without_change(self, instance: Instance) -> None:
        if not any(process.has_change for process in instance.processes):
            self.restart(instance, self.random.choice(["exit", "kill"]), 5)
        self.after(self.random.uniform(30, 120), self._crash_without_change, instance)

    def _is_victim(self, instance: Instance) -> bool:
        (group, place) = instance.machine
        sizes = self.scenario.groups
        return group == len(sizes) - 1 and place % sizes[-1] < self.scenario.victims * sizes[-1]

    def _on_change(self, instance: Instance) -> None:
        scenario = self.scenario
        if not any(process.has_change for process in instance.processes):
            if instance.id not in self.cluster.chosen:  # replacing a worker doesn't fix it
                self._doomed.pop(instance, None)
                instance.recover("change")
            return
        self.exposed.add(instance)
        instance.recover("old values")
        is_offered = instance.id in self.cluster.chosen or self.cluster.written_at < math.inf
        if scenario.harm and is_offered and self._is_victim(instance):
            self.reached.add(instance)
            self.spread = max(self.spread, len(self.reached))
            is_armed = self.cluster.written_at < math.inf or not scenario.needs_write
            if is_armed and instance not in self._doomed:
                self._doomed[instance] = number = next(self.cluster.numbers)
                starting = max(0, instance.processes[0].ready_at - self.cluster.now)
                self.after(
                    scenario.delay and starting + scenario.delay, self._hit, instance, number
                )

    def _hit(self, instance: Instance, number: int) -> None:
        if self._doomed.get(instance) != number or instance.is_down:
            return
        if not instance.processes:  # its next worker is about to start
            self.after(1, self._hit, instance, number)
            return
        harm = self.scenario.harm
        self._hit_at = self.cluster.now
        self._hits[instance.machine] += 1
        victims = self._harm(instance)
        # If the application then runs for a minute, it takes a second crash to count as a loop.
        if (
            harm not in LOOPS + PROBES
            or self.scenario.delay < 60
            or self._hits[instance.machine] > 1
        ):
            for victim in victims:
                self.harmed.setdefault(victim.machine, self.cluster.now)

    def _harm(self, instance: Instance) -> list[Instance]:
        """Trigger the change's failure on an instance, and return the affected instances."""
        harm = self.scenario.harm
        victims = [instance]
        gap = min(2.0 ** min(self._hits[instance.machine], 9), 1 if self.scenario.workers else 300)
        match harm:
            case "unhealthy":
                instance.fall_ill("change")
            case "starves":
                victims = [
                    other
                    for other in self.instances
                    if other not in self._doomed and not other.illnesses
                ]
                self._infect(victims, "starved")
            case "stops":
                self.remove(instance)
            case "returns":
                self.remove(instance, how="return")
            case "renaming probe":
                self.remove(instance, gap)
            case "probe loop":
                del self._doomed[instance]
                self.stop(instance, gap)
            case "exits" | "vanishes":
                instance.is_down = True
                instance.end("exit" if harm == "exits" else "kill")
            case "renaming loop":
                self.remove(instance, gap, self.random.choice(["exit", "kill"]))
            case "exit loop" | "kill loop":
                del self._doomed[instance]
                self.restart(instance, harm.split()[0], gap)
        return victims
