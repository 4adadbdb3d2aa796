"""Gives HTTP handlers access to the instance reports from all nodes."""

from functools import partial

import gevent

from service.api.services import Services, services
from service.features.instances.batches import Batcher
from service.features.instances.model import Survey, SurveyRequest
from service.features.instances.states import ClusterReports
from service.ipc.client import AgentClient

INTERVAL_SECONDS = 0.1
"""The minimum interval between collections, which limits the load that requests put on agents."""


def fetch_cluster_reports() -> ClusterReports:
    """Collect the client reports of all members. Concurrent requests share one collection."""
    return services().instance(_create_batcher).submit(None)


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
