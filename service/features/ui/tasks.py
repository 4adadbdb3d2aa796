"""Agent setup for the web UI: status polling and Raft event recording."""

from contextlib import suppress
from functools import partial

from service.agent.feature_context import FeatureContext
from service.errors import StateUnreadable
from service.features.ui import ignored_settings, status_poller
from service.features.ui.model import TrafficReport, UpdateRequest
from service.settings.rules import browser_url


def register(context: FeatureContext) -> None:
    """Register the handlers and the task that collect the cluster's status for the web UI."""

    def ignored_acl_policy() -> str:
        with suppress(StateUnreadable, TimeoutError):
            if mode := context.read(partial(ignored_settings.find, context.settings)):
                return "deny" if mode.denies else "allow"
        return ""

    url = browser_url(context.settings)
    poller = status_poller.StatusPoller(context.node, url, ignored_acl_policy)
    context.add_worker_handler(UpdateRequest, poller.get_update)
    context.add_worker_handler(TrafficReport, poller.add_traffic)
    context.add_peer_route(status_poller.PATH, poller.handle_peer)
    context.add_task(poller.run_journal, permanent=True)
    context.add_metrics(poller.metrics)
