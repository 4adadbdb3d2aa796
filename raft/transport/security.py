"""Mutual TLS authentication between nodes.

Every node has a certificate signed by the cluster's CA, and the server reads nothing from a client
without one.

Certificates contain node names (:func:`certificate_names`), but the library only knows node IDs, so
the application decides which name may use which ID (:data:`OwnsNodeId`). Requests carry the
sender's ID in a header, which the server checks before reading the body.

A valid certificate doesn't imply membership. The transport consults the application's
:class:`Guard` on every request and response, so a removed member is rejected even on existing
connections.

Use :meth:`Security.replace` to rotate certificates at runtime. It only affects new connections.
"""

import asyncio
import ssl
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from raft.core.model import NodeId

OwnsNodeId = Callable[[str, NodeId], bool]
"""A callback that returns whether a certificate name may use a node ID."""

NameExtractor = Callable[[Mapping[str, Any]], tuple[str, ...]]
"""A callback that extracts node names from a certificate, like :func:`certificate_names`.

A certificate with no names is rejected.
"""

PROOF_PATH = "/raft/proof"
"""The path at which two nodes exchange the results of :meth:`Guard.prove`, once per connection."""


class Credential(NamedTuple):
    """The verified identity of the node at the other end of a TLS connection.

    :param names: the names in its certificate; see :func:`certificate_names`.
    :param certificate: the certificate, in DER.
    :param proven: identifies the secret, such as a private key, that the node has proved it knows
        (:meth:`Guard.verify`); empty if the node has sent no proof.
    """

    names: tuple[str, ...]
    certificate: bytes = b""
    proven: str = ""


class Guard:
    """The policy for which peers are members. This base class accepts any valid certificate.

    Non-members are limited to the server's ``open_paths`` and to a few kilobytes per connection
    (``non_member_bytes_max``).
    """

    def accepted(self, peer: Credential) -> tuple[str, ...]:
        """Return the peer's certificate names that belong to cluster members, if any.

        This is called on every request, so it must be fast.
        """
        return peer.names

    def reject(self, peer: Credential) -> str:
        """Return the error message for a non-member. Subclasses can also record the attempt."""
        return f"{', '.join(peer.names)} is not a member"

    def prove(self, _binding: bytes) -> bytes:
        """Return proof that this node knows its secret, or ``b""`` if it has none.

        :param _binding: the TLS channel binding for this end of the connection. The proof must be
            tied to it to prevent replay on another connection.
        """
        return b""

    def verify(self, _proof: bytes, _binding: bytes) -> str:
        """Verify a peer's proof from :meth:`prove`.

        :returns: an identifier for the secret, or an empty string if the proof is invalid.
        """
        return ""


class Contexts(NamedTuple):
    """The SSL contexts for inbound and outbound connections."""

    server: ssl.SSLContext
    client: ssl.SSLContext


def load_contexts(certificate: Path, key: Path, authority: Path) -> Contexts:
    """Build SSL contexts from PEM files.

    :param certificate: this node's certificate.
    :param key: its unencrypted private key.
    :param authority: the CA certificate. During CA rotation, include both the old and new ones.
    :raises OSError: if a file can't be read.
    :raises ssl.SSLError: if a file is invalid or the key doesn't match the certificate.
    """
    contexts = Contexts(
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    )
    for context in contexts:
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False  # the names are checked after the handshake
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(authority)
        context.load_cert_chain(certificate, key)
    return contexts


def deny_all_contexts() -> Contexts:
    """Return contexts that fail every handshake, for a node that has no certificate."""
    contexts = Contexts(
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    )
    contexts.server.verify_mode = ssl.CERT_REQUIRED
    return contexts


class Security:
    """A node's TLS settings.

    :param contexts: the result of :func:`load_contexts`.
    :param owns: returns whether a certificate name may use a node ID.
    :param optional: whether to allow plaintext too, for migrating a running cluster to TLS.
    :ivar guard: decides which peers are members.
    :ivar naming: extracts node names from a peer's certificate. Defaults to
        :func:`certificate_names`.
    """

    def __init__(self, contexts: Contexts, owns: OwnsNodeId, *, optional: bool = False) -> None:
        self._contexts = contexts
        self._owns = owns
        self.optional = optional
        self.guard = Guard()
        self.naming: NameExtractor = certificate_names
        self.listening = _reloadable_context(lambda: self._contexts.server)

    @property
    def client(self) -> ssl.SSLContext:
        """The TLS context for a new connection to another node."""
        return self._contexts.client

    def replace(self, contexts: Contexts) -> None:
        """Replace this node's TLS certificates. Open connections are unaffected."""
        self._contexts = contexts

    def may_send(self, names: tuple[str, ...], node: NodeId) -> bool:
        """Return whether a node whose certificate has these names may use the ID ``node``."""
        return any(self._owns(name, node) for name in names)

    def rejection_reason(self, peer: Credential, node: NodeId | None) -> str:
        """Return why ``peer`` may not act as member ``node``, or an empty string if it may.

        :param node: the expected node ID, or None to accept any member.
        """
        names = self.guard.accepted(peer)
        if not names:
            return self.guard.reject(peer)
        if node is None or self.may_send(names, node):
            return ""
        return f"the certificate is for {', '.join(names)}, not for {node}"


def certificate_names(certificate: Mapping[str, Any] | None) -> tuple[str, ...]:
    """Return the node names in a certificate.

    These are its DNS subject alternative names. If one of them matches the common name, only that
    one is returned, and the rest are treated as ordinary hostnames.

    :param certificate: the result of :meth:`ssl.SSLSocket.getpeercert`, or None without TLS.
    """
    if certificate is None:
        return ()
    names = tuple(value for kind, value in certificate.get("subjectAltName", ()) if kind == "DNS")
    subject = dict(part for parts in certificate.get("subject", ()) for part in parts)
    common_name = subject.get("commonName")
    return (common_name,) if common_name in names else names


def peer_credential(transport: asyncio.BaseTransport, naming: NameExtractor) -> Credential | None:
    """Return the peer's TLS certificate and the names in it, or None without TLS."""
    certificate = transport.get_extra_info("peercert")
    if certificate is None:
        return None
    encoded = transport.get_extra_info("ssl_object").getpeercert(binary_form=True)
    return Credential(naming(certificate), encoded)


def channel_bindings(transport: asyncio.BaseTransport) -> tuple[bytes, bytes]:
    """Return the TLS channel bindings of the client and of the server.

    These values tie the proof of a secret (:meth:`Guard.prove`) to one connection, so that it can't
    be replayed on another. They contain the client's TLS Finished message, which differs for each
    handshake (RFC 8446, section 4.4.4).
    """
    finished: bytes = transport.get_extra_info("ssl_object").get_channel_binding()
    return b"client " + finished, b"server " + finished


def _reloadable_context(current_context: Callable[[], ssl.SSLContext]) -> ssl.SSLContext:
    """Create a listener context that switches to ``current_context()`` for each handshake.

    This allows certificate rotation without reopening the socket.
    """

    def switch(
        connection: ssl.SSLObject, _name: str | None, _context: ssl.SSLContext
    ) -> int | None:
        connection.context = current_context()
        return None

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.verify_mode = ssl.CERT_REQUIRED
    context.num_tickets = 0  # a resumed connection would not check the certificate again
    context.sni_callback = switch
    return context
