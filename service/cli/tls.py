"""The ``kvorum tls`` commands, which manage the CA and the node and client certificates."""

import time
from collections.abc import Iterator
from datetime import timedelta
from math import isfinite
from pathlib import Path

import click
from cryptography import x509
from cryptography.x509.oid import ExtensionOID

from kvorum.cli.commands import Group
from kvorum.cli.console import FAILED, exit_if_nonzero, output_option, print_message, print_result
from service.certificates import node_dir
from service.certificates.authority import (
    CERTIFICATE,
    CLIENT_LIFETIME,
    KEY,
    NODE_LIFETIME,
    RENEW_SECONDS,
    Authority,
    AuthorityError,
    now,
    validity_period,
    write,
)
from service.settings.addresses import NAME, NAME_RULE

_DAY = timedelta(days=1)

host_option = click.option(
    "--host",
    "hosts",
    multiple=True,
    help="Hostname or IP address that HTTPS clients use to reach the node. Can be repeated.",
)


directory_option = click.option(
    "--dir",
    "directory",
    type=click.Path(path_type=Path),
    default=Path("kvorum-tls"),
    show_default=True,
    help="Directory containing the CA and all certificates.",
)


def _days_option(lifetime: timedelta) -> click.Option:
    return click.Option(
        ["--days"],
        type=click.FloatRange(min=0.0001, max=3650),
        default=lifetime / _DAY,
        show_default=True,
        help="Certificate lifetime, in days.",
    )


@click.group(cls=Group, examples=["init", "node n1 n2 n3"])
def tls() -> None:
    """Create and renew TLS certificates.

    One certificate authority (CA) signs all node and client certificates for a cluster. Keep the CA
    directory on a single machine, and give each node only its own subdirectory.
    """


@directory_option
@tls.command(examples=["", "--dir /etc/kvorum-tls"])
@output_option
def init(directory: Path, output: str) -> None:
    """Create the cluster's certificate authority (CA)."""
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise AuthorityError(f"{directory} can't be created: {error.strerror}") from error
    Authority.create(directory)
    print_result(output, {"directory": str(directory)})
    print_message(f"created a CA in {directory}; keep {directory / KEY} secret")


@directory_option
@tls.command(
    params=[_days_option(NODE_LIFETIME)], examples=["n1 n2 n3", "n1 --host kv.example.com --force"]
)
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@host_option
@click.option(
    "--force", is_flag=True, help="Reissue certificates even if they aren't due for renewal."
)
@output_option
def node(
    names: tuple[str, ...],
    hosts: tuple[str, ...],
    directory: Path,
    days: float,
    *,
    force: bool,
    output: str,
) -> None:
    """Create or renew node certificates.

    Valid certificates with more than a third of their lifetime left aren't changed, so it's safe to
    run this on a schedule. Afterward, copy each node's subdirectory to that node.
    """
    for name in names:
        check_name(name)
    authority = _load_signing_ca(directory)
    results = []
    lines = []
    for name in names:
        cert_dir = directory / name
        if force:
            node_dir.delete_key(cert_dir)
        is_new = node_dir.ensure_certificate(authority, name, cert_dir, _lifetime(days), hosts)
        print_message(f"{name}: {'created' if is_new else 'kept'} the certificate in {cert_dir}")
        settings = node_dir.tls_settings(cert_dir.absolute())
        variables = {f"KVORUM_{setting.upper()}": value for setting, value in settings.items()}
        results.append({"name": name, "created": is_new, "env": variables})
        lines.append(_format_variables(variables))
    print_result(output, results, "\n".join(lines))


@directory_option
@tls.command(params=[_days_option(CLIENT_LIFETIME)], examples=["deployer", "deployer --days 7"])
@click.argument("name")
@output_option
def client(name: str, directory: Path, days: float, output: str) -> None:
    """Create a client certificate.

    Client certificates can't be used to authenticate as a node.
    """
    check_name(name)
    issued = _load_signing_ca(directory).issue_client_certificate(name, _lifetime(days))
    cert_dir = directory / "clients" / name
    cert_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    write(cert_dir / "client.key", issued.key)
    write(cert_dir / "client.pem", issued.certificate)
    variables = {
        "KVORUM_CLIENT_CERT": str((cert_dir / "client.pem").absolute()),
        "KVORUM_CLIENT_KEY": str((cert_dir / "client.key").absolute()),
        "KVORUM_CACERT": str((directory / CERTIFICATE).absolute()),
    }
    print_result(output, {"name": name, "env": variables}, _format_variables(variables))


@directory_option
@tls.command(examples=["", "--dir /etc/kvorum-tls"])
@output_option
def show(directory: Path, output: str) -> None:
    """List certificates with their expiration dates, issuers, and hosts.

    Exits with code 1 if any certificate is invalid.
    """
    paths = sorted(directory.rglob("*.pem"))
    if not paths:
        raise AuthorityError(f"{directory} contains no certificates")
    results = []
    for path in paths:
        if path.name == node_dir.AUTHORITY and path.parent != directory:
            continue  # a node's copy of the authority's certificate
        for certificate in _read_certificates(path):
            expires_at = certificate.not_valid_after_utc
            days = (expires_at - now()) / _DAY
            problem = _certificate_error(path, certificate)
            status = "EXPIRED" if days <= 0 else "UNUSABLE" if problem else f"{days:.0f} days left"
            name = _describe(certificate)
            issuer = certificate.issuer.rfc4514_string().removeprefix("CN=")
            hosts = sorted(node_dir.subject_alt_names(certificate))
            results.append(
                {
                    "name": name,
                    "expires": expires_at.isoformat(),
                    "file": str(path),
                    "issuer": issuer,
                    "hosts": hosts,
                    "problem": problem,
                }
            )
            if output != "json":
                details = f"{path}  from {issuer}  {' '.join(hosts)}".rstrip()
                click.echo(f"{name:<28} {expires_at:%Y-%m-%d %H:%M} UTC  {status:<16} {details}")
    print_result(output, results)
    if problems := dict.fromkeys(str(result["problem"]) for result in results if result["problem"]):
        print_message("\n".join(problems))
        exit_if_nonzero(FAILED)


@directory_option
@tls.command(examples=["", "--finish"])
@click.option(
    "--finish", is_flag=True, help="Complete the rotation by no longer trusting the old CA."
)
@output_option
def replace(directory: Path, finish: bool, output: str) -> None:
    """Rotate the CA without downtime.

    This creates a new CA and makes nodes trust both. After 30 seconds, the new CA starts signing
    certificates. Once you've reissued all node and client certificates, run this command again with
    --finish.
    """
    if finish:
        if nodes := _signed_by_old_ca(directory, f"*/{node_dir.CERTIFICATE}"):
            raise AuthorityError(
                f"these nodes still have certificates from the old CA: {nodes}; run 'kvorum tls"
                f" node {nodes}', or delete the directories of removed nodes from {directory}"
            )
        Authority.finish_rotation(directory)
        print_message("nodes will no longer trust the old CA")
        if clients := _signed_by_old_ca(directory, "clients/*/client.pem"):
            print_message(
                f"these clients need new certificates from 'kvorum tls client': {clients}"
            )
    else:
        Authority.start_rotation(directory)
        print_message(f"created a new CA in {directory}; nodes will trust both CAs")
    print_result(output, {"directory": str(directory), "finished": finish})


@directory_option
@tls.command(
    params=[_days_option(NODE_LIFETIME)],
    examples=["n1=/tls/n1 n2=/tls/n2", "n1=/tls/n1 --dir /authority --days 7"],
)
@click.argument("targets", metavar="NAME=DIR...", nargs=-1, required=True)
@output_option
def keep(targets: tuple[str, ...], directory: Path, days: float, output: str) -> None:
    """Renew node certificates automatically until stopped.

    Each NAME=DIR argument gives a node's certificate directory, such as a volume shared only with
    that node. A CA is created if there isn't one yet.
    """
    nodes = dict(_parse_targets(targets))
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    if not (directory / KEY).exists():
        Authority.create(directory)
    last_warning = ""
    is_first_pass = True
    while True:
        authority = Authority.load(directory)
        warning = authority.period.warning()
        if warning and warning != last_warning:
            print_message(f"warning: {warning}")
        last_warning = warning
        # Don't exit while the CA is invalid. Renewal resumes once an operator fixes the clock or
        # rotates the CA.
        if not authority.period.problem():
            for name, cert_dir in nodes.items():
                if node_dir.ensure_certificate(authority, name, cert_dir, _lifetime(days)):
                    print_result(output, {"name": name, "directory": str(cert_dir)})
                    if not is_first_pass:
                        print_message(f"{name}: renewed the certificate in {cert_dir}")
            if is_first_pass:
                print_message("node certificates are in place and will be renewed automatically")
            is_first_pass = False
        time.sleep(min(RENEW_SECONDS, _lifetime(days).total_seconds() / 10))


def _load_signing_ca(directory: Path) -> Authority:
    """Load the CA, failing if it isn't currently valid and warning if it expires soon."""
    authority = Authority.load(directory)
    authority.require_valid()
    if warning := authority.period.warning():
        print_message(f"warning: {warning}")
    return authority


def _certificate_error(path: Path, certificate: x509.Certificate) -> str:
    """Return why a certificate is currently invalid, or an empty string if it's valid."""
    if path.name == node_dir.CERTIFICATE:
        return node_dir.certificate_error(
            path.parent, node_dir.common_name(_read_certificates(path)[0])
        )
    return validity_period(path, certificate, is_ca=path.name == CERTIFICATE).problem()


def _signed_by_old_ca(directory: Path, pattern: str) -> str:
    """Return the space-separated names of nodes or clients not signed by the current CA."""
    authority = Authority.load(directory)
    return " ".join(
        path.parent.name
        for path in sorted(directory.glob(pattern))
        if not authority.has_signed(_read_certificates(path)[0])
    )


def _format_variables(variables: dict[str, str]) -> str:
    return "\n".join(f"{name}={value}" for name, value in variables.items())


def _parse_targets(targets: tuple[str, ...]) -> Iterator[tuple[str, Path]]:
    for text in targets:
        name, equals, cert_dir = text.partition("=")
        if not equals or not cert_dir:
            raise click.UsageError(f"{text!r} is not valid; expected NAME=DIR")
        check_name(name)
        yield name, Path(cert_dir)


def _lifetime(days: float) -> timedelta:
    if not isfinite(days):
        raise click.UsageError(f"--days is {days}; expected a number")
    return days * _DAY


def check_name(name: str) -> None:
    """Raise a usage error if ``name`` isn't a valid node or client name."""
    if not NAME.fullmatch(name):
        raise click.UsageError(f"{name!r} is not a valid name; expected {NAME_RULE}")


def _read_certificates(path: Path) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(path.read_bytes())
    except OSError as error:
        raise AuthorityError(f"{path} can't be read: {error.strerror}") from error
    except ValueError as error:
        raise AuthorityError(f"{path} is not a certificate: {error}") from error


def _describe(certificate: x509.Certificate) -> str:
    name = node_dir.common_name(certificate)
    oids = {extension.oid for extension in certificate.extensions}
    if ExtensionOID.BASIC_CONSTRAINTS in oids:
        return name
    is_node = ExtensionOID.SUBJECT_ALTERNATIVE_NAME in oids
    return f"{'node' if is_node else 'client'} {name}"
