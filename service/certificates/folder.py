"""Manages the directory with the certificate of one node: its certificate, its key, and the
certificates of the authorities that it trusts. :data:`SETTINGS` lists the settings that name these
files.
"""

from collections.abc import Iterable
from datetime import timedelta
from pathlib import Path

from cryptography import x509
from cryptography.x509.oid import NameOID

from service.certificates.authority import (
    CLOCKS_DIFFER,
    NODE_LIFETIME,
    Authority,
    AuthorityUnusable,
    now,
    write,
)
from service.certificates.checks import CertificateUnusable, check, problem_of
from service.certificates.files import Files

CERTIFICATE = "node.pem"
KEY = "node.key"
AUTHORITY = "authority.pem"

SETTINGS = {"peer_tls_cert": CERTIFICATE, "peer_tls_key": KEY, "peer_tls_ca": AUTHORITY}
"""Maps each setting to the name of its file."""


def provide(
    authority: Authority,
    name: str,
    directory: Path,
    lifetime: timedelta = NODE_LIFETIME,
    hosts: Iterable[str] = (),
) -> bool:
    """Make sure that a directory contains a working certificate for a node. A certificate is
    replaced when it does not work now, when less than a third of its lifetime remains, when another
    authority has signed it, or when one of the hosts is missing. The new certificate keeps all
    hosts of the old one.

    :param hosts: further host names and IP addresses that the certificate must contain.
    :returns: whether there is a new certificate.
    :raises AuthorityUnusable: when the authority is not valid now, or a file can't be written.
    """
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise AuthorityUnusable(f"{directory} can't be created: {error.strerror}") from error
    if _content(directory / AUTHORITY) != authority.trusted:
        write(directory / AUTHORITY, authority.trusted)
    present = certificate_in(directory)
    known = hosts_of(present) if present is None or name_of(present) == name else set()
    if (
        present is not None
        and name_of(present) == name
        and authority.has_signed(present)
        and known.issuperset(hosts)
        and _is_fresh(present)
        and not problem_in(directory, name)
    ):
        return False
    issued = authority.for_node(name, lifetime, sorted(known.union(hosts)))
    # The node reads the files only when all of them belong together.
    write(directory / KEY, issued.key)
    write(directory / CERTIFICATE, issued.certificate)
    return True


def problem_in(directory: Path, name: str) -> str:
    """Why the certificate in a directory is unusable for the node ``name``; empty if it
    is usable.
    """
    files = Files(directory / CERTIFICATE, directory / KEY, None, directory / AUTHORITY, name)
    try:
        return problem_of(check(files))
    except CertificateUnusable as error:
        return str(error)


def forget(directory: Path) -> None:
    """Delete a node's private key, so that :func:`provide` next creates a new certificate with the
    same hosts.
    """
    (directory / KEY).unlink(missing_ok=True)


def settings_of(directory: Path) -> dict[str, str]:
    """Map each TLS file setting of a node to the path of its file in ``directory``."""
    return {name: str(directory / file) for name, file in SETTINGS.items()}


def name_of(certificate: x509.Certificate) -> str:
    """The name of the node or client in a certificate; empty if there is none."""
    found = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(found[0].value) if found else ""


def hosts_of(certificate: x509.Certificate | None) -> set[str]:
    """The names and IP addresses in a certificate."""
    if certificate is None:
        return set()
    try:
        found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return set()
    return {
        *found.get_values_for_type(x509.DNSName),
        *map(str, found.get_values_for_type(x509.IPAddress)),
    }


def _is_fresh(certificate: x509.Certificate) -> bool:
    begin = certificate.not_valid_before_utc + CLOCKS_DIFFER
    end = certificate.not_valid_after_utc
    return (end - now()) * 3 > end - begin


def certificate_in(directory: Path) -> x509.Certificate | None:
    """Load the node certificate from a directory; None if there is none."""
    try:
        return x509.load_pem_x509_certificate(_content(directory / CERTIFICATE))
    except ValueError:
        return None


def _content(path: Path) -> bytes:
    """The content of a file; empty if it can't be read."""
    try:
        return path.read_bytes()
    except OSError:
        return b""
