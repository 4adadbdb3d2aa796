"""Loads this node's certificate, and loads it again when the files have changed.

Certificates are replaced before they expire, while the node runs. The node then finds the new files
within :data:`LOOK_SECONDS`. If it can't read them, it logs the problem and keeps its present
certificate.
"""

import asyncio
import logging
import ssl
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from cryptography.x509 import load_pem_x509_certificate

from raft.core.model import NodeId
from raft.errors import NodeStopped
from raft.runtime.server import RaftServer
from raft.transport.security import Contexts, Security, load_contexts, refuse_everyone
from service.errors import SettingsInvalid
from service.file_versions import versions
from service.settings import Settings
from service.settings.rules import needs_certificate

log = logging.getLogger(__name__)

LOOK_SECONDS = 5.0


class Certificates:
    """The certificate of this node.

    :ivar server: returns the Raft server; None while the node does not take part in a cluster.
    :ivar security: the TLS settings of the node; None if the setting ``peer_tls`` is ``off``.
    :ivar numbers: the values for ``/metrics``.
    :raises SettingsInvalid: when a file can't be used. The error names the settings.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self.server: Callable[[], RaftServer | None] = lambda: None
        self._election_seconds = settings.raft_values["election_timeout_ms"] / 1000
        self._seen = versions(self._paths)
        self.numbers: dict[str, float] = {}
        self.security: Security | None = None
        if settings.peer_tls != "off":
            try:
                contexts = self._load()
            except OSError as error:  # ssl.SSLError is an OSError
                raise SettingsInvalid((self._problem(error),)) from error
            self.security = Security(contexts, self._owns, optional=settings.peer_tls == "optional")

    async def watch(self) -> None:
        """Look for new files until the task is cancelled."""
        problem = ""
        while self.security is not None and self._is_set:
            await asyncio.sleep(LOOK_SECONDS)
            seen = versions(self._paths)
            if seen == self._seen:
                continue
            try:
                self.security.replace(self._load())
            except OSError as error:
                if problem != (problem := self._problem(error)):
                    log.warning("the node keeps its present certificate: %s", problem)
            else:
                self._seen, problem = seen, ""
                log.info("new connections to other nodes use the new certificate")

    def check_members(self, others: int) -> None:
        """Refuse to run a node that has peers, but no certificate.

        :param others: the number of other members in the configuration of the cluster.
        :raises SettingsInvalid: when a certificate is missing.
        """
        if others and self.security is not None and not self._is_set:
            raise SettingsInvalid((needs_certificate(self._settings.name),))

    @property
    def _is_set(self) -> bool:
        return self._settings.peer_tls_cert != Path()

    def _load(self) -> Contexts:
        if not self._is_set:
            return refuse_everyone()
        contexts = load_contexts(*self._paths)
        with suppress(ValueError):  # OpenSSL accepts some files that this parser refuses
            certificate = load_pem_x509_certificate(self._paths[0].read_bytes())
            expiry = certificate.not_valid_after_utc.timestamp()
            self.numbers = {"certificate_expiry_timestamp_seconds": expiry}
        return contexts

    @property
    def _paths(self) -> tuple[Path, Path, Path]:
        settings = self._settings
        return settings.peer_tls_cert, settings.peer_tls_key, settings.peer_tls_ca

    def _owns(self, name: str, node: NodeId) -> bool:
        """Whether the node with this name may use an id.

        An unknown id may belong to a new member that has become the leader. So this node accepts
        unknown ids, unless it is a voter and in contact with a leader that it knows (decision 36).
        """
        server = self.server()
        if server is None:
            return True
        try:
            configuration = server.driver.node.configuration
        except NodeStopped:
            return True
        for member in (*configuration.voters, *configuration.outgoing, *configuration.learners):
            if member.id == node:
                return member.name == name
        return not (
            configuration.is_voter(server.node_id)
            and server.leader in configuration.voter_ids
            and server.silence_seconds < self._election_seconds
        )

    def _problem(self, error: OSError) -> str:
        reason = error.reason if isinstance(error, ssl.SSLError) else error.strerror
        names = ", ".join(
            f"{name} {str(path)!r}"
            for name, path in zip(
                ("peer_tls_cert", "peer_tls_key", "peer_tls_ca"), self._paths, strict=True
            )
        )
        return f"{names}: {reason or error}"
