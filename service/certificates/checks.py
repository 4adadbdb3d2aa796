"""Decides whether a certificate works. The tools that renew certificates, the start of a node and
each reload all use :func:`check`.

The check is a real TLS handshake in memory. So it accepts the same files as the other nodes do, and
it needs no parser of its own.

Problems have the form ``cause; remedy``. A text stays the same while its cause lasts, because nodes
log each new text.
"""

import ssl
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from kvorum.errors import KvorumError
from service.certificates.files import Files
from service.certificates.naming import Separate, Shared, names_of

WARNING_SECONDS = 14 * 86_400
"""A warning begins this long before a certificate expires."""

_RENEW = "renew it, for example with 'kvorum tls'"
_REPLACE = "replace the authority, for example with 'kvorum tls replace'"
# OpenSSL's numbers, for which Python has no names: the flag X509_V_FLAG_NO_CHECK_TIME, and errors.
_ANY_TIME = 0x200000
_WRONG_TIME = (9, 10)
_UNKNOWN_AUTHORITY = (2, 7, 18, 19, 20, 21)
_WRONG_PURPOSE = 26


class CertificateUnusable(KvorumError):
    """The certificate files are unusable, for a reason other than their validity dates. The text
    names the file, the cause and the remedy.
    """


class Period(NamedTuple):
    """The time in which one certificate is valid, in seconds since 1970.

    :ivar file: the file that contains the certificate.
    """

    file: Path
    begin: float
    end: float
    is_authority: bool = False

    def problem(self) -> str:
        """The reason why the certificate is not valid now; empty if it is valid."""
        if time.time() < self.begin:
            return self._text("is not valid before", self.begin, "correct the clock, or ")
        return self._text("expired on", self.end) if time.time() >= self.end else ""

    def warning(self) -> str:
        """A warning if the certificate is not valid now or expires soon; otherwise empty."""
        ends_soon = time.time() > self.end - WARNING_SECONDS
        return self.problem() or (self._text("expires on", self.end) if ends_soon else "")

    def _text(self, verb: str, moment: float, first_remedy: str = "") -> str:
        what, remedy = ("authority", _REPLACE) if self.is_authority else ("certificate", _RENEW)
        when = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(moment))
        return f"the {what} in {self.file} {verb} {when}; {first_remedy}{remedy}"


def problem_of(periods: list[Period]) -> str:
    """The reason why a certificate chain with these validity periods is not valid now; empty if it
    is valid. A problem of a CA is reported first, because renewing the node's certificate would not
    solve it.
    """
    return next(filter(None, (period.problem() for period in reversed(periods))), "")


def check(files: Files) -> list[Period]:
    """Check a certificate, ignoring its validity dates: its key, its permitted uses, and for a
    node's certificate also its issuer and its name.

    :returns: the validity periods of the certificate and of the authorities on which it depends.
        The files work only within all of these periods; see :func:`problem_of`.
    :raises CertificateUnusable: when a check fails.
    """
    try:
        try:
            own, *issuers = _shake_hands(files, 0)
        except ssl.SSLCertVerificationError as error:
            if error.verify_code not in _WRONG_TIME:
                raise
            own, *issuers = _shake_hands(files, _ANY_TIME)
    except ssl.SSLError as error:
        raise CertificateUnusable(_explain(files, error)) from error
    if files.authority is not None:
        _naming(files, own)
    periods = [_period(files.certificate, own, is_authority=False)]
    periods += [_period(files.certificate, issuer) for issuer in issuers[:-1]]
    periods += [_period(files.authority or files.certificate, issuer) for issuer in issuers[-1:]]
    if files.client_authority is not None:
        trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        _trust(trusting, files.client_authority)
        found = [
            _period(files.client_authority, certificate) for certificate in trusting.get_ca_certs()
        ]
        # One valid authority is enough, because such files often keep retired authorities.
        periods += sorted(found, key=lambda period: (not period.problem(), period.end))[-1:]
    return periods


def naming_of(files: Files) -> Shared | Separate:
    """Return the rule that maps a peer's certificate to a node name. The rule is derived from this
    node's own certificate in ``files``.

    :raises CertificateUnusable: when the files don't pass :func:`check`.
    """
    try:
        return _naming(files, _shake_hands(files, _ANY_TIME)[0])
    except ssl.SSLError as error:
        raise CertificateUnusable(_explain(files, error)) from error


def _shake_hands(files: Files, flags: int) -> list[Mapping[str, Any]]:
    """Run a TLS handshake in memory, with the certificate in ``files`` on both sides.

    :returns: the verified chain, from the certificate to its last authority.
    """
    server = _context(ssl.PROTOCOL_TLS_SERVER, files, flags)
    client = _context(ssl.PROTOCOL_TLS_CLIENT, files, flags)
    if files.authority is None:
        # The authority of an HTTPS certificate is known only to the clients.
        server.verify_mode = ssl.CERT_NONE
        client.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    calling = client.wrap_bio(back, there)
    called = server.wrap_bio(there, back, server_side=True)
    for side in (calling, called) * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    inner = vars(calling)["_sslobj"]  # the public object has no chain before Python 3.13
    chain = inner.get_verified_chain()
    return [certificate.get_info() for certificate in chain]


def _context(protocol: int, files: Files, flags: int) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= flags
    _trust(ssl.SSLContext(protocol), files.certificate)  # names this file if it is the wrong one
    _trust(context, files.authority or files.certificate)
    try:
        # The empty password keeps OpenSSL from asking for a password on the terminal.
        context.load_cert_chain(files.certificate, files.key, password="")
    except ssl.SSLError as error:
        raise CertificateUnusable(
            f"the key in {files.key} can't be used with the certificate in {files.certificate}"
            f" ({error.reason or 'no key without a password'}); install a certificate together with"
            " its own key"
        ) from error
    except OSError as error:
        raise _unreadable(files.key, error) from error
    return context


def _trust(context: ssl.SSLContext, path: Path) -> None:
    try:
        context.load_verify_locations(path)
    except ssl.SSLError as error:
        raise CertificateUnusable(
            f"{path} contains no valid certificate; install a certificate in PEM format"
        ) from error
    except OSError as error:
        raise _unreadable(path, error) from error


def _unreadable(path: Path, error: OSError) -> CertificateUnusable:
    return CertificateUnusable(
        f"{path} can't be read ({error.strerror}); check the path and the owner of the file"
    )


def _explain(files: Files, error: ssl.SSLError) -> str:
    subject = f"the certificate in {files.certificate}"
    code = getattr(error, "verify_code", 0)
    reason = getattr(error, "verify_message", error.reason)
    if code == _WRONG_PURPOSE:
        needed = "serverAuth and clientAuth" if files.authority else "serverAuth"
        return f"{subject} is not permitted for this use; issue it with the key usage {needed}"
    if code in _UNKNOWN_AUTHORITY and files.authority:
        return (
            f"{subject} does not come from an authority in {files.authority} ({reason}); put the"
            " root authority into that file, and intermediate authorities after the certificate"
        )
    return f"{subject} fails a TLS handshake ({reason}); issue a new certificate"


def _naming(files: Files, own: Mapping[str, Any]) -> Shared | Separate:
    """Check that the other nodes will accept the names in the certificate of this node."""
    subject = f"the certificate in {files.certificate}"
    names = names_of(own)
    if files.is_shared:
        if set(names) <= {"localhost"}:
            raise CertificateUnusable(
                f"{subject} has no DNS name that tells it from other certificates of its authority;"
                " issue it with a DNS name that only this cluster uses"
            )
        return Shared(frozenset(names))
    naming = Separate.of(files.node, own)
    found = naming.candidates(own)
    if found == (files.node,):
        return naming
    problem = (
        f"could be for several nodes ({', '.join(found)})"
        if files.node in found
        else f"is for {', '.join(names) or 'no node'}, not for {files.node}"
    )
    raise CertificateUnusable(
        f"{subject} {problem}; issue it with {files.node} or {files.node}.DOMAIN as its common name"
        " and as a DNS name, or set KVORUM_PEER_TLS_SHARED=true if all nodes have this certificate"
    )


def _period(file: Path, certificate: Mapping[str, Any], *, is_authority: bool = True) -> Period:
    begin, end = (ssl.cert_time_to_seconds(certificate[name]) for name in ("notBefore", "notAfter"))
    return Period(file, begin, end, is_authority)
