"""Authenticates nodes to each other with TLS.

Each node has a certificate, and one authority signs the certificates of all nodes. At the beginning
of each connection, both nodes show their certificates. A node reads no request from a client that
has no valid certificate.

A certificate contains the name of its node (:func:`names_of`). The library itself only knows the
ids of nodes, so the application decides which name may use which id (:data:`Owns`). Each request
contains the id of its sender, and the server checks the id before it reads the body.

A valid certificate does not make a node a member. The application decides this (:class:`Guard`),
and the transport asks it again for each request and each response. So a removed member is refused
even on connections that are already open.

The certificates can be replaced while the node runs: :meth:`Security.replace`. Open connections
continue, and new connections use the new certificates.
"""

import asyncio
import ssl
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from raft.core.model import NodeId

Owns = Callable[[str, NodeId], bool]
"""``owns(name, node)`` says whether the node with this name may use the id ``node``."""

Naming = Callable[[Mapping[str, Any]], tuple[str, ...]]
"""Returns the names that a certificate gives to its node, as :func:`names_of` does. A certificate
without names is refused.
"""

PROOF_PATH = "/raft/proof"
"""The path at which two nodes exchange the results of :meth:`Guard.prove`, once per connection."""


class Credential(NamedTuple):
    """The verified identity of the node at the other end of a TLS connection.

    :param names: the names in its certificate; see :func:`names_of`.
    :param certificate: the certificate, in DER.
    :param proven: identifies the shared secret that the node has proved to know
        (:meth:`Guard.verify`); empty if the node has sent no proof.
    """

    names: tuple[str, ...]
    certificate: bytes = b""
    proven: str = ""


class Guard:
    """Decides which nodes are members. This base class accepts every valid certificate.

    A node that is not a member can use only the HTTP server's ``open_paths``, and can send only a
    few kilobytes (``stranger_bytes_max``).
    """

    def accepted(self, peer: Credential) -> tuple[str, ...]:
        """The node names in the peer's certificate that are accepted as cluster members; empty for
        a non-member. This method must be fast, because it is called for each request.
        """
        return peer.names

    def refuse(self, peer: Credential) -> str:
        """Return the error text for a peer whose request is refused because it is not a cluster
        member. Subclasses can also record the attempt.
        """
        return f"{', '.join(peer.names)} is not a member"

    def prove(self, _binding: bytes) -> bytes:
        """Prove that this node has a secret in addition to its certificate.

        :param _binding: identifies the connection and this node's end of it. A proof must be valid
            only for this value, so that its recipient can't use it on another connection.
        :returns: the proof; empty if this node has no such secret.
        """
        return b""

    def verify(self, _proof: bytes, _binding: bytes) -> str:
        """Check another node's proof (from :meth:`prove`) that it knows a shared secret.

        :returns: a text that identifies the secret; empty if the proof is invalid.
        """
        return ""


class Contexts(NamedTuple):
    """The TLS settings for the connections that a node accepts, and for those that it opens."""

    server: ssl.SSLContext
    client: ssl.SSLContext


def load_contexts(certificate: Path, key: Path, authority: Path) -> Contexts:
    """Read the certificate of a node.

    :param certificate: a PEM file with the certificate of this node.
    :param key: a PEM file with the private key of the certificate, without a password.
    :param authority: a PEM file with the certificate of the authority. While the authority is being
        replaced, the file contains both the old and the new certificate.
    :raises OSError: when a file can't be read.
    :raises ssl.SSLError: when a file has no valid content, or when the key does not belong to the
        certificate.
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


def refuse_everyone() -> Contexts:
    """The settings of a node without a certificate. All handshakes fail, so no other node can
    connect.
    """
    contexts = Contexts(
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    )
    contexts.server.verify_mode = ssl.CERT_REQUIRED
    return contexts


class Security:
    """The TLS settings of a node.

    :param contexts: from :func:`load_contexts`.
    :param owns: ``owns(name, node)`` says whether a certificate with this name may use the id
        ``node``.
    :param optional: whether the node also communicates without TLS. This is needed while a running
        cluster changes to TLS.
    :ivar guard: decides which nodes are members.
    :ivar naming: extracts the node names from the certificate of each new connection; by default
        :func:`names_of`.
    """

    def __init__(self, contexts: Contexts, owns: Owns, *, optional: bool = False) -> None:
        self._contexts = contexts
        self._owns = owns
        self.optional = optional
        self.guard = Guard()
        self.naming: Naming = names_of
        self.listening = _switched(lambda: self._contexts.server)

    @property
    def client(self) -> ssl.SSLContext:
        """The TLS context for a new connection to another node."""
        return self._contexts.client

    def replace(self, contexts: Contexts) -> None:
        """Replace this node's TLS certificates. Open connections are unaffected."""
        self._contexts = contexts

    def may_send(self, names: tuple[str, ...], node: NodeId) -> bool:
        """Whether a node whose certificate has these names may use the id ``node``."""
        return any(self._owns(name, node) for name in names)

    def objection(self, peer: Credential, node: NodeId | None) -> str:
        """The reason why a peer is not the member with the id ``node``; empty if it is this member.

        :param node: None accepts any member of the cluster.
        """
        names = self.guard.accepted(peer)
        if not names:
            return self.guard.refuse(peer)
        if node is None or self.may_send(names, node):
            return ""
        return f"the certificate is for {', '.join(names)}, not for {node}"


def names_of(certificate: Mapping[str, Any] | None) -> tuple[str, ...]:
    """Return the node names in a certificate. Normally, these are all its DNS names. But if the
    common name is one of the DNS names, only the common name is returned; the others then count as
    mere host names.

    :param certificate: from :meth:`ssl.SSLSocket.getpeercert`; None for a connection without TLS.
    """
    if certificate is None:
        return ()
    names = tuple(value for kind, value in certificate.get("subjectAltName", ()) if kind == "DNS")
    subject = dict(part for parts in certificate.get("subject", ()) for part in parts)
    common = subject.get("commonName")
    return (common,) if common in names else names


def credential_of(transport: asyncio.BaseTransport, naming: Naming) -> Credential | None:
    """Return the peer's TLS certificate and the names in it; None without TLS."""
    certificate = transport.get_extra_info("peercert")
    if certificate is None:
        return None
    encoded = transport.get_extra_info("ssl_object").getpeercert(binary_form=True)
    return Credential(naming(certificate), encoded)


def bindings_of(transport: asyncio.BaseTransport) -> tuple[bytes, bytes]:
    """Return the TLS channel bindings of the client and of the server.

    These values tie the proof of a secret (:meth:`Guard.prove`) to one connection, so that it can't
    be replayed on another. They contain the client's TLS message Finished, which differs for each
    handshake (RFC 8446, section 4.4.4).
    """
    finished: bytes = transport.get_extra_info("ssl_object").get_channel_binding()
    return b"client " + finished, b"server " + finished


def _switched(present: Callable[[], ssl.SSLContext]) -> ssl.SSLContext:
    """Create a TLS context for a listening socket. Each handshake switches to the context that
    ``present()`` returns, so that certificates can be replaced without reopening the socket.
    """

    def switch(
        connection: ssl.SSLObject, _name: str | None, _context: ssl.SSLContext
    ) -> int | None:
        connection.context = present()
        return None

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.verify_mode = ssl.CERT_REQUIRED
    context.num_tickets = 0  # a resumed connection would not check the certificate again
    context.sni_callback = switch
    return context
