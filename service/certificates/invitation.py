"""Invitations, which bundle everything a new machine needs to join a cluster into one string.

An invitation contains the new node's certificate and key, the CA bundle, the members' addresses,
and a *ticket*. The ticket is a single-use authorization to join, signed by the CA so that any node
can verify it.

The invitation's private key isn't stored anywhere else, and its certificate is flagged as coming
from an invitation. Members only accept such a certificate from a peer that also holds the signing
key of the node that redeemed the ticket (see :mod:`service.agent.membership.node_keys`).
"""

import uuid
import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterable
from datetime import timedelta
from pathlib import Path

import msgspec
from cryptography import x509

from kvorum.errors import KvorumError
from service.certificates import invited, node_dir
from service.certificates.authority import Authority, now, verify_signature, write

TICKET_LIFETIME = timedelta(hours=1)
_DECOMPRESSED_BYTES_MAX = 64 * 1024


class InvitationInvalid(KvorumError):
    """The invitation is malformed, expired, or otherwise unusable."""


class Ticket(msgspec.Struct, frozen=True):
    """A CA-signed authorization for one node to join the cluster.

    :param id: a unique ID that prevents reuse.
    :param name: the new node's name.
    :param expires: the expiration time, as a Unix timestamp.
    """

    id: str
    name: str
    expires: int


class Invitation(msgspec.Struct, frozen=True):
    """Everything a new machine needs to join a cluster.

    :param join: the value for the ``join`` setting. Empty for a cluster's first node.
    :param certificate: the new node's PEM certificate.
    :param key: the certificate's PEM private key.
    :param authorities: the PEM CA bundle.
    """

    name: str
    join: str
    certificate: str
    key: str
    authorities: str
    ticket: str

    def settings(self, directory: Path, *, is_member: bool = False) -> dict[str, str]:
        """Save the certificate and node settings in ``directory``, and return the settings.

        Calling this again doesn't overwrite the certificate, which may have been renewed since.

        :param is_member: whether the node already belongs to a cluster. If not, a new invitation
            also regenerates the node's signing key, in case the old one was stolen.
        """
        is_stored = invited.stored_settings(directory).get("join_ticket") == self.ticket
        if not (is_stored or is_member or self.join):
            # No cluster checks this one. Left in the settings of a node that has lost its disk, it
            # would start a second cluster.
            self._check_first_ticket()
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            if not is_stored and not is_member:
                (directory / invited.SECRET_FILE).unlink(missing_ok=True)
                invited.peers_file(directory, self.name).unlink(missing_ok=True)
            invited.ensure_secret(directory)
        except OSError as error:
            raise InvitationInvalid(f"{directory} can't be created: {error.strerror}") from error
        if not is_stored or node_dir.load_certificate(directory) is None:
            write(directory / node_dir.AUTHORITY, self.authorities.encode())
            write(directory / node_dir.KEY, self.key.encode())
            write(directory / node_dir.CERTIFICATE, self.certificate.encode())
        settings = {
            "name": self.name,
            "join": self.join,
            "join_ticket": self.ticket,
            "peer_bind": "0.0.0.0:8300",
            **node_dir.tls_settings(directory.absolute()),
        }
        if not is_stored:
            write(directory / invited.SETTINGS_FILE, msgspec.json.encode(settings))
        return settings

    def _check_first_ticket(self) -> None:
        try:
            verify(self.ticket, self.name, self.authorities.encode())
        except InvitationInvalid as error:
            raise InvitationInvalid(
                f"{error}; only add --first to start a new cluster, and not if {self.name} has lost"
                " its data and other members remain"
            ) from error


def invite(
    authority: Authority,
    name: str,
    directory: Path,
    join: str,
    lifetime: timedelta = TICKET_LIFETIME,
    *,
    hosts: Iterable[str] = (),
) -> str:
    """Create an encoded invitation for a new node called ``name``.

    :param directory: where the node's renewed certificates are written. Any private key there is
        replaced, because a previous machine with this name may have a copy.
    :param join: comma-separated peer addresses of existing members.
    :param lifetime: how long the invitation remains valid.
    :param hosts: hostnames and IP addresses that HTTPS clients use to reach the new node.
    """
    node_dir.delete_key(directory)
    node_dir.ensure_certificate(authority, name, directory, hosts=hosts)
    all_hosts = sorted(node_dir.subject_alt_names(node_dir.load_certificate(directory)))
    issued = authority.issue_node_certificate(name, hosts=all_hosts, invited=True)
    ticket = msgspec.json.encode(
        Ticket(uuid.uuid4().hex, name, int((now() + lifetime).timestamp()))
    )
    invitation = Invitation(
        name,
        join,
        issued.certificate.decode(),
        issued.key.decode(),
        authority.trusted.decode(),
        f"{_b64encode(ticket)}.{_b64encode(authority.sign(ticket))}",
    )
    return _b64encode(zlib.compress(msgspec.json.encode(invitation), 9))


def read(text: str) -> Invitation:
    """Decode an invitation, or the full command line printed by ``kvorum member invite``.

    :raises InvitationInvalid: if the input is truncated or malformed.
    """
    text = text.strip().removeprefix("KVORUM_INVITATION=").removesuffix(" kvorum server")
    try:
        data = zlib.decompressobj().decompress(_b64decode(text), _DECOMPRESSED_BYTES_MAX)
        return msgspec.json.decode(data, type=Invitation)
    except (ValueError, zlib.error) as error:
        raise InvitationInvalid(
            "the invitation is incomplete; copy the entire command printed by 'kvorum member"
            " invite'"
        ) from error


def verify(ticket: str, name: str, authorities: bytes) -> Ticket:
    """Verify a ticket's signature, node name, and expiration time.

    :param name: the name of the joining node.
    :param authorities: the trusted PEM CA bundle.
    :raises InvitationInvalid: if the ticket doesn't authorize this node to join.
    """
    try:
        data, signature = (_b64decode(part) for part in ticket.split("."))
        claims = msgspec.json.decode(data, type=Ticket)
        trusted = x509.load_pem_x509_certificates(authorities)
    except ValueError as error:
        raise InvitationInvalid("the invitation is malformed") from error
    if not any(verify_signature(authority, data, signature) for authority in trusted):
        raise InvitationInvalid("the invitation comes from another cluster")
    if claims.name != name:
        raise InvitationInvalid(f"the invitation is for {claims.name}, not for {name}")
    if claims.expires < now().timestamp():
        raise InvitationInvalid(f"the invitation for {name} has expired")
    return claims


def ticket_id(ticket: str) -> str:
    """Return a ticket's ID without verifying it, or an empty string if it's malformed."""
    try:
        return msgspec.json.decode(_b64decode(ticket.partition(".")[0]), type=Ticket).id
    except (ValueError, RecursionError):
        return ""


def _b64encode(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def _b64decode(text: str) -> bytes:
    return urlsafe_b64decode(text + "=" * (-len(text) % 4))
