"""Gives HTTP handlers access to the instance reports from all nodes."""

import random
import time
from functools import partial

import gevent

from service.api.services import Services, services
from service.features.instances import turns
from service.features.instances.batches import Batcher
from service.features.instances.model import WAITING, Process, Survey, SurveyRequest
from service.features.instances.receipts import Receipt
from service.features.instances.states import ClusterReports
from service.ipc.client import AgentClient

INTERVAL_SECONDS = 0.1
"""The minimum interval between collections, which limits the load that requests put on agents."""
_TURN_REPORTS_PER_SECOND = 1_000
"""How many reports a worker collects per second, at most, to hand out turns."""
_TURN_SECONDS_MAX = 2.0
_YIELD_SECONDS = 0.001
"""A pause that lets the worker read other requests, which ``gevent.sleep(0)`` doesn't."""


def fetch_cluster_reports() -> ClusterReports:
    """Collect the client reports of all members. Concurrent requests share one collection."""
    return services().instance(_create_batcher).submit(None)


class TurnQueue:
    """Answers the processes that ask for a turn to restart. Concurrent ones share a collection."""

    def __init__(self, shared: Services) -> None:
        self._backend = shared.backend
        self._batches = Batcher(self._find_places, INTERVAL_SECONDS)
        self._places: turns.Places = {}
        self._unreachable = 0
        self._reusable_until = 0.0

    def place(self, process: Process) -> Receipt:
        """Return how many batches restart first.

        Only a claim needs reports that were collected after this call. Making a large fleet's
        waiting processes wait for those too would answer hundreds at once, and stall the worker.
        """
        if (
            process.report.turn == WAITING
            and time.monotonic() < self._reusable_until
            and (process.accessor, process.id) in self._places
        ):
            return self._receipt(process)
        return self._batches.submit(process)

    def _find_places(self, processes: list[Process]) -> list[Receipt]:
        (view,) = _collect_reports(self._backend, [None])
        # A large fleet asks constantly, and each collection costs more.
        seconds = min(len(view.processes) / _TURN_REPORTS_PER_SECOND, _TURN_SECONDS_MAX)
        if seconds > INTERVAL_SECONDS:
            seconds *= random.uniform(1, 1.5)  # noqa: S311 - so that workers don't collect together
            self._reusable_until = time.monotonic() + seconds
        self._batches.interval_seconds = max(INTERVAL_SECONDS, seconds)
        self._places, self._unreachable = turns.places(view), len(view.unreachable)
        return [self._receipt(process) for process in processes]

    def _receipt(self, process: Process) -> Receipt:
        ahead = self._places.get((process.accessor, process.id), 0)
        return Receipt(Ahead=ahead, Unreachable=self._unreachable)


def _create_batcher(shared: Services) -> Batcher[None, ClusterReports]:
    return Batcher(partial(_collect_reports, shared.backend), INTERVAL_SECONDS)


def _collect_reports(backend: AgentClient, requests: list[None]) -> list[ClusterReports]:
    survey = backend.call_feature(SurveyRequest(), Survey)
    view = ClusterReports(survey.unreachable)
    for page in survey.pages:
        view.add(page)
        gevent.sleep(_YIELD_SECONDS)
    view.finish()
    return [view] * len(requests)
