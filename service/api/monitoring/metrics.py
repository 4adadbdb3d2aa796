"""Collection and rendering of the metrics in :mod:`service.api.monitoring.metric_names`.

Requests are counted in plain lists and dicts to keep the overhead low. prometheus-client is only
used to format the output.
"""

import math
import os
import platform
from bisect import bisect_left
from collections.abc import Iterator
from itertools import accumulate

from prometheus_client import generate_latest
from prometheus_client.core import Metric

from kvorum.serving.targets import READ_METHODS
from service.api.cluster.diagnosis import margin_from_report
from service.api.monitoring.metric_names import METRICS, PREFIX
from service.ipc.condition import Condition
from service.ipc.report import BUCKETS_SECONDS, Durations, NodeReport, WorkerMetricsReport
from service.ipc.traffic import LATENCY_BUCKETS_SECONDS, Histogram, Traffic
from service.process.logs import dropped_lines
from service.process.memory import resident_bytes
from service.settings.reloadable import WORKER_VARIABLE

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
_KNOWN_METHODS = frozenset({"GET", "PUT", "DELETE", "HEAD", "OPTIONS", "POST"})
_BOUNDS = (*(str(float(bound)) for bound in BUCKETS_SECONDS), "+Inf")
_MONITORING = (
    "/v1/ui/",
    "/v1/cluster/",
    "/v1/status/",
    "/v1/agent/metrics",
    "/v1/clients",
    "/v1/applications",
    "/v1/changes",
)

Sample = tuple[str, dict[str, str], float | Durations]
"""``(unprefixed metric name, labels, value)``."""


def is_traffic(path: str) -> bool:
    """Return whether a path is client traffic, as opposed to health checks or monitoring."""
    return path.startswith("/v1/") and not path.startswith(_MONITORING)


class RequestMetrics:
    """A worker's request counters and latency histograms."""

    def __init__(self) -> None:
        self.counts: dict[tuple[str, int], int] = {}
        self.cache_hits = 0
        self._reads, self._writes, self._others, self._reads_reported, self._writes_reported = (
            [0] * (len(LATENCY_BUCKETS_SECONDS) + 1) for _ in range(5)
        )
        self._seconds = 0.0

    def count(
        self,
        method: str,
        status: int,
        seconds: float,
        *,
        waited: bool = False,
        traffic: bool = True,
    ) -> None:
        """Record a completed request.

        :param waited: True for blocking queries, which are excluded from the latency histograms.
        :param traffic: False for health checks and monitoring, which :meth:`pop_traffic` omits.
        """
        key = (method if method in _KNOWN_METHODS else "other", status)
        self.counts[key] = self.counts.get(key, 0) + 1
        if waited:
            return
        buckets = self._reads if method in READ_METHODS else self._writes
        (buckets if traffic else self._others)[bisect_left(LATENCY_BUCKETS_SECONDS, seconds)] += 1
        self._seconds += seconds

    @property
    def durations(self) -> Durations:
        """The request latency histogram, with the buckets that ``/metrics`` uses."""
        histogram = Durations(seconds=self._seconds)
        buckets = (*LATENCY_BUCKETS_SECONDS, math.inf), self._reads, self._writes, self._others
        for bound, *counts in zip(*buckets, strict=True):
            histogram.counts[bisect_left(BUCKETS_SECONDS, bound)] += sum(counts)
        return histogram

    def pop_traffic(self) -> Traffic:
        """Return the read and write latency histograms since the previous call."""
        return Traffic(
            _pop(self._reads, self._reads_reported), _pop(self._writes, self._writes_reported)
        )


def _pop(counts: list[int], previous: list[int]) -> Histogram:
    added = {
        bucket: count - previous[bucket]
        for bucket, count in enumerate(counts)
        if count > previous[bucket]
    }
    previous[:] = counts
    return added


def collect_worker_metrics(
    requests: RequestMetrics, blocking_queries: int, counters: dict[str, float]
) -> WorkerMetricsReport:
    """Return this worker's current metrics.

    :param blocking_queries: the number of waiting requests.
    :param counters: additional metrics from features.
    """
    return WorkerMetricsReport(
        os.environ.get(WORKER_VARIABLE, "1"),
        [(*key, count) for key, count in sorted(requests.counts.items())],
        requests.durations,
        {
            "blocking_queries": blocking_queries,
            "response_cache_hits_total": requests.cache_hits,
            "worker_log_lines_dropped_total": dropped_lines(),
            "worker_memory_bytes": resident_bytes(),
            **counters,
        },
    )


def exposition(
    workers: list[WorkerMetricsReport], sizes: dict[str, float], report: NodeReport | None
) -> bytes:
    """Render the metrics in Prometheus text format.

    :param sizes: data size metrics, such as the key count, by name.
    :param report: the agent's status, or None if it's unreachable.
    """
    samples = [sample for worker in workers for sample in _worker_samples(worker)]
    samples += [(name, {}, value) for name, value in sizes.items()]
    samples.append(("agent_up", {}, float(report is not None)))
    if report is not None:
        samples += [*_node_samples(report), *_peer_samples(report)]
    return generate_latest(_Collector(samples))


def _worker_samples(metrics: WorkerMetricsReport) -> Iterator[Sample]:
    worker = {"worker": metrics.worker}
    for method, status, count in metrics.responses:
        yield "http_requests_total", worker | {"method": method, "code": str(status)}, count
    yield "http_request_duration_seconds", worker, metrics.durations
    for name, value in metrics.numbers.items():
        yield name, worker, value


def _node_samples(report: NodeReport) -> Iterator[Sample]:
    yield "build_info", {"version": report.version, "python": platform.python_version()}, 1
    for condition in Condition:
        yield "node_condition", {"condition": condition.value}, condition is report.condition
    gauges = {
        "raft_has_leader": report.leader is not None,
        "raft_is_leader": report.role == "leader",
        "raft_spare_voters": margin_from_report(report).spare_voters,
        "raft_members": len(report.members),
        "raft_voters": margin_from_report(report).voters,
        "raft_term": report.term,
        "raft_last_log_index": report.last_index,
        "raft_commit_index": report.commit,
        "raft_applied_index": report.applied,
    }
    for name, value in (gauges | report.numbers).items():
        yield name, {}, value
    for kind, durations in report.durations.items():
        yield f"raft_{kind}_duration_seconds", {}, durations


def _peer_samples(report: NodeReport) -> Iterator[Sample]:
    # Deduplicate by name, since a member and its replacement temporarily share one.
    for name in sorted({member.name for member in report.members if member.id != report.id}):
        yield "peer_reachable", {"peer": name}, name not in report.unreachable
    for name, peer in {peer.name: peer for peer in report.peers}.items():
        yield "raft_peer_lag_entries", {"peer": name}, report.last_index - peer.match_index
        yield "raft_peer_last_contact_seconds", {"peer": name}, peer.last_contact_ms / 1000


class _Collector:
    def __init__(self, samples: list[Sample]) -> None:
        self._samples = samples

    def collect(self) -> Iterator[Metric]:
        for name, (kind, text) in METRICS.items():
            metric = Metric(PREFIX + name.removesuffix("_total"), text, kind)
            for _, labels, value in (sample for sample in self._samples if sample[0] == name):
                if isinstance(value, Durations):
                    _add_histogram(metric, labels, value)
                else:
                    metric.add_sample(PREFIX + name, labels, float(value))
            if metric.samples:
                yield metric


def _add_histogram(metric: Metric, labels: dict[str, str], durations: Durations) -> None:
    for bound, total in zip(_BOUNDS, accumulate(durations.counts), strict=True):
        metric.add_sample(f"{metric.name}_bucket", labels | {"le": bound}, total)
    metric.add_sample(f"{metric.name}_count", labels, sum(durations.counts))
    metric.add_sample(f"{metric.name}_sum", labels, durations.seconds)
