"""Hot reloading and monitoring of this node's TLS certificates.

Renewed files are picked up within :data:`POLL_SECONDS`. If they're invalid, the node logs a warning
and keeps using its current certificate. The HTTPS certificate is only monitored here, since web
workers load it themselves.
"""

import asyncio
import logging
from collections.abc import Callable

from raft.core.model import NodeId
from raft.errors import NodeStopped
from raft.runtime.server import RaftServer
from raft.transport.security import (
    Contexts,
    NameExtractor,
    Security,
    deny_all_contexts,
    load_contexts,
)
from service.certificates.checks import load_name_extractor
from service.certificates.files import TlsFiles
from service.certificates.naming import ANY_NODE
from service.certificates.reloader import CertificateReloader
from service.errors import SettingsInvalid
from service.settings import Settings
from service.settings.rules import https_files, missing_certificate_message, peer_files

log = logging.getLogger(__name__)

POLL_SECONDS = 5.0


class Certificates:
    """This node's peer and HTTPS certificates.

    :param server: returns the Raft server, or None while it isn't running.
    :ivar security: the peer TLS configuration, or None if ``peer_tls`` is ``off``.
    :ivar metrics: values for ``/metrics``.
    :ivar warnings: certificate problems, each formatted as ``cause; remedy``.
    :raises SettingsInvalid: if a certificate is unusable for a reason other than its validity
        period.
    """

    def __init__(
        self, settings: Settings, server: Callable[[], RaftServer | None] = lambda: None
    ) -> None:
        self._settings = settings
        self._server = server
        self._election_seconds = settings.raft_values["election_timeout_ms"] / 1000
        self.metrics: dict[str, float] = {}
        self.warnings: list[str] = []
        peer_paths = peer_files(settings)
        https_paths = https_files(settings)
        self._peer = CertificateReloader(peer_paths, self._load) if peer_paths else None
        self._https = CertificateReloader(https_paths, lambda _files: None) if https_paths else None
        self.security: Security | None = None
        if settings.peer_tls != "off":
            optional = settings.peer_tls == "optional"
            self.security = Security(deny_all_contexts(), self._may_use_id, optional=optional)
        self._reload()
        for setting, reloader in (("peer_tls_cert", self._peer), ("api_tls_cert", self._https)):
            if reloader and reloader.load_error:
                raise SettingsInvalid((f"{setting}: {reloader.load_error}",))
        self._update_status()

    async def watch(self) -> None:
        """Poll the certificate files until canceled."""
        while True:
            await asyncio.sleep(POLL_SECONDS)
            self.poll()

    def poll(self) -> None:
        """Reload any changed certificates and update the warnings."""
        if self._reload():
            log.info("reloaded the peer certificate; new connections will use it")
        self._update_status()

    def require_peer_certificate(self, peer_count: int) -> None:
        """Require a certificate if TLS is enabled and the cluster has other members.

        :param peer_count: the number of other members.
        :raises SettingsInvalid: if the certificate is missing.
        """
        if peer_count and self.security is not None and self._peer is None:
            raise SettingsInvalid((missing_certificate_message(self._settings.name),))

    def _reload(self) -> bool:
        """Reload changed files, and return whether the peer certificate was replaced."""
        if self._https:
            self._https.reload_if_changed()
        loaded = self._peer.reload_if_changed() if self._peer else None
        if loaded and self.security:
            contexts, self.security.naming = loaded
            self.security.replace(contexts)
        return loaded is not None

    def _load(self, files: TlsFiles) -> tuple[Contexts, NameExtractor]:
        contexts = load_contexts(files.certificate, files.key, self._settings.peer_tls_ca)
        return contexts, load_name_extractor(files)

    def _update_status(self) -> None:
        """Update the expiry metric and the warnings, logging any new ones."""
        reloaders = [reloader for reloader in (self._peer, self._https) if reloader]
        warnings = list(
            dict.fromkeys(warning for reloader in reloaders for warning in reloader.warnings())
        )
        for warning in warnings:
            if warning not in self.warnings:
                log.warning("%s", warning)
        self.warnings = warnings
        if expiries := [period.not_after for reloader in reloaders for period in reloader.periods]:
            self.metrics = {"certificate_expiry_timestamp_seconds": float(min(expiries))}

    def _may_use_id(self, name: str, node: NodeId) -> bool:
        """Return whether a peer whose certificate is for ``name`` may use the Raft ID ``node``.

        An unknown ID could belong to a new member that has since been elected, so it's accepted
        unless this node is a voter in contact with a known leader.
        """
        server = self._server()
        if server is None:
            return True
        try:
            configuration = server.driver.node.configuration
        except NodeStopped:
            return True
        for member in (*configuration.voters, *configuration.outgoing, *configuration.learners):
            if member.id == node:
                return name in {member.name, ANY_NODE}
        return not (
            configuration.is_voter(server.node_id)
            and server.leader in configuration.voter_ids
            and server.silence_seconds < self._election_seconds
        )
