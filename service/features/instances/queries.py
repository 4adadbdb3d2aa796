"""Gives HTTP handlers access to the instance reports from all nodes."""

from functools import partial

import gevent

from service.api.services import Services, services
from service.features.instances import turns
from service.features.instances.batches import Batcher
from service.features.instances.model import Process, Survey, SurveyRequest
from service.features.instances.receipts import Receipt
from service.features.instances.states import ClusterReports
from service.ipc.client import AgentClient

INTERVAL_SECONDS = 0.1
"""The minimum interval between collections, which limits the load that requests put on agents."""
_TURN_REPORTS_PER_SECOND = 1_000
"""How many reports a worker collects per second, at most, to hand out turns."""
_TURN_SECONDS_MAX = 2.0


def fetch_cluster_reports() -> ClusterReports:
    """Collect the client reports of all members. Concurrent requests share one collection."""
    return services().instance(_create_batcher).submit(None)


class TurnQueue:
    """Answers the processes that ask for a turn to restart. Concurrent ones share a collection."""

    def __init__(self, shared: Services) -> None:
        self._backend = shared.backend
        self._batches = Batcher(self._find_places, INTERVAL_SECONDS)

    def place(self, process: Process) -> Receipt:
        """Return how many batches restart first, according to reports collected after this call."""
        return self._batches.submit(process)

    def _find_places(self, processes: list[Process]) -> list[Receipt]:
        (view,) = _collect_reports(self._backend, [None])
        # A large fleet asks constantly, and each collection costs more.
        seconds = len(view.processes) / _TURN_REPORTS_PER_SECOND
        self._batches.interval_seconds = min(max(INTERVAL_SECONDS, seconds), _TURN_SECONDS_MAX)
        places = turns.places(view)
        return [
            Receipt(Ahead=places.get((it.accessor, it.id), 0), Unreachable=len(view.unreachable))
            for it in processes
        ]


def _create_batcher(shared: Services) -> Batcher[None, ClusterReports]:
    return Batcher(partial(_collect_reports, shared.backend), INTERVAL_SECONDS)


def _collect_reports(backend: AgentClient, requests: list[None]) -> list[ClusterReports]:
    survey = backend.call_feature(SurveyRequest(), Survey)
    view = ClusterReports(survey.unreachable)
    for page in survey.pages:
        view.add(page)
        gevent.sleep(0)
    view.finish()
    return [view] * len(requests)
