"""Agent setup for the web UI: status polling and Raft event recording."""

from contextlib import suppress
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from service.agent.feature_context import FeatureContext
from service.errors import StateUnreadable
from service.features.ui import ignored_settings, status_poller
from service.features.ui.model import NodeStatus, TrafficReport, UpdateRequest
from service.settings.rules import browser_url


def register(context: FeatureContext) -> None:
    """Register the handlers and the task that collect the cluster's status for the web UI."""

    def with_settings(status: NodeStatus) -> NodeStatus:
        settings, node = context.settings, context.node
        status = replace(
            status,
            ignores_client_ca=settings.api_tls_client_ca != Path() and not settings.api_tls_bind,
            encrypts_backups=settings.backup_key_file != Path() if settings.backup_to else None,
        )
        with suppress(StateUnreadable, TimeoutError):
            if mode := context.read(partial(ignored_settings.find, settings)):
                status = replace(status, ignored_acl_policy="deny" if mode.denies else "allow")
            if node.replaced_secrets and node.acl_mode().enabled:
                find = partial(ignored_settings.replaced_tokens, node.replaced_secrets)
                status = replace(status, replaced_tokens=context.read(find))
        return status

    url = browser_url(context.settings)
    poller = status_poller.StatusPoller(context.node, url, with_settings)
    context.add_worker_handler(UpdateRequest, poller.get_update)
    context.add_worker_handler(TrafficReport, poller.add_traffic)
    context.add_peer_route(status_poller.PATH, poller.handle_peer)
    context.add_task(poller.run_journal, permanent=True)
    context.add_metrics(poller.metrics)
