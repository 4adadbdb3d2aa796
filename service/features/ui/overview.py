"""Cluster overview: node health, a status summary, problems, and traffic."""

from collections.abc import Iterator
from typing import Any

import msgspec

from service.api.cluster import diagnosis
from service.api.cluster.diagnosis import BEHIND, DOWN, Problem, join_names, spell_number
from service.features.ui.journal import known_since_ms
from service.features.ui.model import STEP_MS, ClusterStatus, Event, MemberStatus, NodeStatus
from service.ipc.traffic import LATENCY_BUCKETS_SECONDS, Histogram, Traffic
from service.settings import Settings

HEALTHY, NOT_READY = "healthy", "not-ready"
LAG_ENTRIES_MAX = 1_000
"""Lag above which a node counts as behind. Under load, some entries are always in flight."""
DISK_FREE_BYTES_MIN = 256_000_000

_SELF_REPORTED_FIELDS = ("url", "commit_index", "applied_index", "disk_free_bytes", "version")


class Overview:
    """The cluster's health, derived from the polled status of its members.

    :ivar members: all members, sorted by name.
    :ivar leader: the reachable leader in the latest term, or None.
    :ivar margin: the cluster's quorum and failure tolerance.
    """

    def __init__(self, status: ClusterStatus, settings: Settings) -> None:
        self._status = status
        self._settings = settings
        self._timing = settings.raft_values
        self._timeout_ms = self._timing["election_timeout_ms"]
        self.members = sorted(status.members, key=lambda member: (member.name, member.id))
        self._current_vitals = [
            status.own,
            *(member.vitals for member in self.members if member.responds and member.vitals),
        ]
        self._term = max(vitals.term for vitals in self._current_vitals)
        leader_ids = {vitals.leader for vitals in self._current_vitals if vitals.term == self._term}
        self.leader = next(
            (member for member in self.members if member.id in leader_ids and self.is_up(member)),
            None,
        )
        self.margin = diagnosis.margin(
            self.is_up(member) for member in self.members if member.voter
        )
        # Members are polled at different times, so only the leader's indexes are consistent.
        self._leader_vitals = next(
            (
                vitals
                for vitals in self._current_vitals
                if vitals.role == "leader" and vitals.term == self._term
            ),
            None,
        )
        self._most_current_vitals = self._leader_vitals or max(
            self._current_vitals, key=lambda vitals: vitals.last_index
        )

    def is_up(self, member: MemberStatus) -> bool:
        """Return whether a member responds to polls or recently sent any node a Raft message."""
        silence_ms = self._silence_ms(member)
        return member.responds or (silence_ms is not None and silence_ms < self._timeout_ms / 2)

    def health(self, member: MemberStatus) -> str:
        """Return ``healthy``, ``not-ready``, ``behind``, or ``down``."""
        if not self.is_up(member):
            return DOWN
        if (problem := self._member_problem(member)) is None:
            return HEALTHY
        return NOT_READY if problem.kind == "waiting" else BEHIND

    def document(self) -> dict[str, Any]:
        """Build the ``/v1/cluster/overview`` response."""
        problems = list(self._problems())
        state, summary, detail = self._summarize(problems)
        return {
            "at_ms": self._status.own.at_ms,
            "node": self._settings.name,
            "state": state,
            "summary": summary,
            "detail": detail,
            "leader": self.leader and self.leader.name,
            "leader_since_ms": self._leader_vitals and self._leader_vitals.leader_since_ms,
            "term": self._term,
            "last_index": self._most_current_vitals.last_index,
            "commit_index": self._most_current_vitals.commit_index,
            **msgspec.structs.asdict(self.margin),
            "election_timeout_ms": self._timeout_ms,
            "heartbeat_ms": self._timing["heartbeat_ms"],
            "nodes": [self._node(member) for member in self.members],
            "problems": problems,
            "events": [flatten_event(event) for event in self._status.events],
            "events_since_ms": self._events_since_ms(),
            "traffic": {
                "step_ms": STEP_MS,
                "points": [_traffic_point(*step) for step in self._status.traffic.items()],
            },
        }

    def _node(self, member: MemberStatus) -> dict[str, Any]:
        return {
            "id": member.id,
            "name": member.name,
            "address": member.address,
            "voter": member.voter,
            "health": self.health(member),
            "role": self._role(member),
            "term": self._member_term(member),
            "last_index": self._last_index(member),
            "log_tail": self._log_tail(member),
            "lag": self._lag(member),
            "last_contact_ms": self._last_contact_ms(member),
            **{name: getattr(member.vitals, name, None) for name in _SELF_REPORTED_FIELDS},
        }

    def _role(self, member: MemberStatus) -> str | None:
        if member is self.leader:
            return "leader"
        role = member.vitals.role if member.vitals else None
        return "learner" if role and not member.voter else role

    def _member_term(self, member: MemberStatus) -> int | None:
        if self._most_current_vitals.matched.get(member.id) and self._leader_vitals:
            return self._term  # the member's own report may be older than the leader's
        return member.vitals.term if member.vitals else None

    def _last_index(self, member: MemberStatus) -> int | None:
        reported = member.vitals.last_index if member.vitals else None
        return self._most_current_vitals.matched.get(member.id) or reported

    def _log_tail(self, member: MemberStatus) -> list[dict[str, int]]:
        """Return the index and term of a member's latest entries, oldest first."""
        terms = member.vitals.log_terms if member.vitals else {}
        if matched := self._most_current_vitals.matched.get(member.id):
            # The logs are identical up to the match index, and the member's report may be stale.
            terms = {
                index: term
                for index, term in self._most_current_vitals.log_terms.items()
                if index <= matched
            }
        return [{"index": index, "term": term} for index, term in terms.items()]

    def _lag(self, member: MemberStatus) -> int | None:
        index = self._last_index(member)
        return None if index is None else max(0, self._most_current_vitals.last_index - index)

    def _silence_ms(self, member: MemberStatus) -> int | None:
        """Return the time since any node last received a Raft message from ``member``."""
        # Skip a match index of 0: until a follower acknowledges an entry, a new leader reports the
        # time since its election rather than since the last contact.
        return min(
            (
                vitals.silence_ms[member.id]
                for vitals in self._current_vitals
                if member.id in vitals.silence_ms and vitals.matched.get(member.id) != 0
            ),
            default=None,
        )

    def _last_contact_ms(self, member: MemberStatus) -> int | None:
        ages = [self._silence_ms(member)]
        if member.responded_at_ms is not None:
            ages.append(max(0, self._status.own.at_ms - member.responded_at_ms))
        return min((age for age in ages if age is not None), default=None)

    def _member_problem(self, member: MemberStatus) -> Problem | None:
        """Return a problem if a running member isn't ready, is partitioned, or is lagging."""
        if member.responds and member.vitals and member.vitals.waits_for:
            return diagnosis.waiting(member.name, member.vitals.waits_for)
        if self.leader is None or self._leader_vitals is None:
            return None
        if self._leader_vitals.silence_ms.get(member.id, 0) > 2 * self._timeout_ms:
            return diagnosis.cut_off(member.name, self.leader.name)
        lag = self._lag(member) or 0
        return diagnosis.behind(member.name, lag) if lag > LAG_ENTRIES_MAX else None

    def _down(self) -> list[str]:
        return [member.name for member in self.members if not self.is_up(member)]

    def _problems(self) -> Iterator[Problem]:
        yield from diagnosis.outages(
            self._down(), self.margin, self._settings.start_command, self._status.empty_nodes
        )
        if self.leader is None and self.margin.spare_voters >= 0:
            yield diagnosis.election()
        yield from filter(None, map(self._member_problem, filter(self.is_up, self.members)))
        responding = [
            (member.name, member.vitals)
            for member in self.members
            if member.responds and member.vitals
        ]
        for name, vitals in responding:
            if vitals.disk_free_bytes < DISK_FREE_BYTES_MIN:
                yield diagnosis.low_disk(name, vitals.disk_free_bytes)
            for warning in vitals.certificate_warnings:
                yield diagnosis.certificate(name, warning)
            for warning in vitals.raft_warnings:
                yield diagnosis.replication(name, warning)
            for warning in vitals.task_warnings:
                yield diagnosis.failed_task(name, warning)
        yield from _ignored_settings(responding)
        yield from map(diagnosis.wrong_address, self._status.warnings)
        yield from map(diagnosis.wrong_clock, self._status.clock_warnings)
        versions = {vitals.version for _, vitals in responding}
        if len(versions) > 1:
            yield diagnosis.mixed_versions(sorted(versions))

    def _events_since_ms(self) -> int:
        own = self._status.own
        start_times = [member.vitals.started_at_ms for member in self.members if member.vitals]
        return known_since_ms(
            self._status.events, min([own.started_at_ms, *start_times]), own.at_ms
        )

    def _summarize_lost_quorum(self) -> tuple[str, str]:
        """Return why there's no quorum, and what would restore it."""
        shortfall = -self.margin.spare_voters
        voters = [member.name for member in self.members if member.voter and not self.is_up(member)]
        empty = [name for name in voters if name in self._status.empty_nodes]
        usable = [name for name in voters if name not in empty]
        if len(usable) < shortfall:
            summary = f"No quorum: {join_names(empty)} restarted with no data."
            return summary, "To recover, follow docs/operations/recovery.md."
        missing = f"{spell_number(len(self._down()))} of {spell_number(len(self.members))} nodes"
        summary = f"No quorum: {missing} can't be reached, so this node rejects writes."
        quantifier = f"{spell_number(shortfall)} of " if shortfall < len(usable) else ""
        needed = " or ".join(usable) if shortfall == 1 else quantifier + join_names(usable)
        return summary, f"Start or reconnect {needed}."

    def _summarize(self, problems: list[Problem]) -> tuple[str, str, str]:
        """Return the cluster's state code, a one-sentence summary, and a detail message."""
        down = self._down()
        spare = self.margin.spare_voters
        count = len(self.members)
        if not self.margin.voters:
            state = (
                "is paused and can't check the other nodes"
                if self._status.is_paused
                else "isn't part of a cluster"
            )
            return "starting", f"{self._settings.name} {state}.", "It can't accept writes."
        if spare < 0:
            return "no-quorum", *self._summarize_lost_quorum()
        if self.leader is None:
            return "electing", "A leader election is in progress.", "This is usually brief."
        leader_text = f"{self.leader.name} is the leader."
        if down:
            running = spell_number(count - len(down))
            summary = f"The cluster is running on {running} of {spell_number(count)} nodes."
            voter = "node" if self.margin.voters == count else "voting node"
            failure_clause = (
                f"{spell_number(spare + 1)} more {voter}{'s fail' if spare else ' fails'}"
            )
            return (
                "degraded",
                summary,
                f"{leader_text} If {failure_clause}, the cluster will lose quorum.",
            )
        if problems:
            return "degraded", "The cluster is available but needs attention.", leader_text
        small_clusters = {1: "The node is healthy.", 2: "Both nodes are healthy."}
        return (
            HEALTHY,
            small_clusters.get(count, f"All {spell_number(count)} nodes are healthy."),
            leader_text,
        )


def _ignored_settings(nodes: list[tuple[str, NodeStatus]]) -> Iterator[Problem]:
    """Yield a problem for each security setting that hasn't taken effect."""
    policies = {name: vitals.ignored_acl_policy for name, vitals in nodes}
    if names := [name for name, policy in policies.items() if policy]:
        strictest = "deny" if "deny" in policies.values() else "allow"
        yield diagnosis.ignored_acl_settings(names, strictest)
    accessors = {accessor for _, vitals in nodes for accessor in vitals.replaced_tokens}
    yield from map(diagnosis.replaced_token, sorted(accessors))
    if names := [name for name, vitals in nodes if vitals.ignores_client_ca]:
        yield diagnosis.ignored_client_ca(names)
    names = [name for name, vitals in nodes if vitals.encrypts_backups is False]
    if names and any(vitals.encrypts_backups for _, vitals in nodes):
        yield diagnosis.missing_backup_key(names)


def flatten_event(event: Event) -> dict[str, Any]:
    """Convert an event to a JSON object, with the items of ``details`` as top-level fields."""
    fields = msgspec.structs.asdict(event)
    del fields["details"]
    return fields | event.details


def _traffic_point(step: int, traffic: Traffic) -> dict[str, float | None]:
    return {
        "at_ms": (step + 1) * STEP_MS,
        "reads": sum(traffic.reads.values()) * 1000 / STEP_MS,
        "writes": sum(traffic.writes.values()) * 1000 / STEP_MS,
        "read_p50_ms": _percentile_ms(traffic.reads, 50),
        "read_p99_ms": _percentile_ms(traffic.reads, 99),
        "write_p50_ms": _percentile_ms(traffic.writes, 50),
        "write_p99_ms": _percentile_ms(traffic.writes, 99),
    }


def _percentile_ms(histogram: Histogram, percent: int) -> float | None:
    """Return the upper bound of the percentile's bucket, or None if there were no requests."""
    remaining = sum(histogram.values()) * percent / 100
    for bucket, count in sorted(histogram.items()):
        remaining -= count
        if remaining <= 0:
            return round(
                LATENCY_BUCKETS_SECONDS[min(bucket, len(LATENCY_BUCKETS_SECONDS) - 1)] * 1000, 4
            )
    return None
