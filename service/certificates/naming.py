"""Mapping of peer certificates to node names (see docs/design/security.md).

The CA may also issue certificates to other applications, so a valid signature isn't enough. A node
also compares the names in a peer's certificate with those in its own. Keys can't be compared,
because they change on renewal.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

ANY_NODE = "*"
"""Wildcard identity for the shared certificate. It's never a valid node name."""

Certificate = Mapping[str, Any]
"""A certificate as returned by :meth:`ssl.SSLSocket.getpeercert`."""


def identity_names(certificate: Certificate) -> tuple[str, ...]:
    """Return the common name if it's also a DNS name, and all DNS names otherwise.

    This duplicates logic from :mod:`raft.transport.security`, which web workers must not import.
    """
    names = tuple(value for kind, value in certificate.get("subjectAltName", ()) if kind == "DNS")
    subject = dict(part for parts in certificate.get("subject", ()) for part in parts)
    return (subject["commonName"],) if subject.get("commonName") in names else names


@dataclass(frozen=True)
class SharedIdentity:
    """Peer identity rule for clusters where all nodes share one certificate.

    :param names: the names in this node's certificate.
    """

    names: frozenset[str]

    def __call__(self, certificate: Certificate) -> tuple[str, ...]:
        """Return ``(ANY_NODE,)`` if the names match the shared certificate, or ``()`` if not."""
        return (ANY_NODE,) if frozenset(identity_names(certificate)) == self.names else ()


@dataclass(frozen=True)
class PerNodeIdentity:
    """Peer identity rule for clusters where each node has its own certificate.

    :param node: this node's name.
    :param domain: the suffix after the node name in this node's certificate, such as
        ``.example.org``. Peers must use the same suffix.
    """

    node: str
    domain: str

    @classmethod
    def from_certificate(cls, node: str, own: Certificate) -> "PerNodeIdentity":
        """Infer the domain from the node's own certificate.

        For example, node ``n1`` with a certificate for ``n1.example.org`` has the domain
        ``.example.org``.
        """
        names = identity_names(own)
        suffixes = [name.removeprefix(node) for name in names if name.startswith(f"{node}.")]
        return cls(node, "" if node in names else max(suffixes, key=len, default=""))

    def __call__(self, certificate: Certificate) -> tuple[str, ...]:
        """Return ``(node_name,)`` if a certificate names exactly one node; otherwise ``()``."""
        candidates = self.candidates(certificate)
        return candidates if len(candidates) == 1 else ()

    def candidates(self, certificate: Certificate) -> tuple[str, ...]:
        """Return the possible node names in a certificate, with the domain stripped."""
        names = dict.fromkeys(
            name.removesuffix(self.domain)
            for name in identity_names(certificate)
            if name.endswith(self.domain) and ANY_NODE not in name
        )
        if len(names) == 1:
            return tuple(names)
        # Names with a different number of labels are client-facing hostnames.
        dots = self.node.count(".")
        return tuple(name for name in names if name.count(".") == dots and name != "localhost")
