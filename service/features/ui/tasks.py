"""Agent setup for the web UI: status polling and Raft event recording."""

from service.agent.feature_context import FeatureContext
from service.features.ui import status_poller
from service.features.ui.model import TrafficReport, UpdateRequest
from service.settings.rules import browser_url


def register(context: FeatureContext) -> None:
    """Register the handlers and the task that collect the cluster's status for the web UI."""
    poller = status_poller.StatusPoller(context.node, browser_url(context.settings))
    context.add_worker_handler(UpdateRequest, poller.get_update)
    context.add_worker_handler(TrafficReport, poller.add_traffic)
    context.add_peer_route(status_poller.PATH, poller.handle_peer)
    context.add_task(poller.run_journal, permanent=True)
    context.add_metrics(poller.metrics)
