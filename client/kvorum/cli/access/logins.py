"""``kvorum acl login``: list and revoke active logins."""

from dataclasses import asdict

import click

from kvorum.cli.commands import Group
from kvorum.cli.console import (
    ConnectionOptions,
    format_table,
    node_options,
    output_option,
    print_json,
    print_message,
    print_result,
    printable,
    write_options,
)
from kvorum.text import counted


@click.group("login", cls=Group, examples=["list", "revoke 00u1a2b3c4"])
def logins() -> None:
    """List and revoke active logins."""


@logins.command("list", examples=["", "-o json"])
@output_option
@node_options
def list_logins(*, output: str, nodes: ConnectionOptions) -> None:
    """List who is signed in.

    A subject (the identity provider's user ID) appears once per combination of name and roles.
    """
    with nodes.client() as client:
        subjects = client.logins()
    if output == "json":
        print_json([asdict(subject) for subject in subjects])
        return
    rows = [
        (
            printable(entry.subject or "(unknown)"),
            printable(identity.description),
            ", ".join(identity.roles),
            identity.logins,
            printable(entry.issuer),
        )
        for entry in subjects
        for identity in entry.identities
    ]
    click.echo(format_table([("Subject", "Name", "Roles", "Logins", "Issuer"), *rows]))


@logins.command(examples=["00u1a2b3c4", "42 --issuer https://sso.example.com"])
@click.argument("subject")
@click.option(
    "--issuer", metavar="URL", default="", help="Identity provider, if several have this subject."
)
@output_option
@write_options
def revoke(subject: str, *, issuer: str, output: str, nodes: ConnectionOptions) -> None:
    """Revoke all logins for SUBJECT.

    Run "kvorum acl login list" to find the subject. Any rollouts they started that haven't been
    promoted are aborted. Disable the user at your identity provider first, or they can sign in
    again.
    """
    with nodes.writer() as client:
        result = client.revoke_logins(subject, issuer=issuer)
    print_result(output, asdict(result))
    print_message(f"revoked {counted(result.logins, 'login')} for subject {printable(subject)}")
    if result.unattributed_logins:
        print_message(
            f"warning: also revoked {counted(result.unattributed_logins, 'login')} with no stored"
            " subject, which may belong to other people; their rollouts continue"
        )
    print_message(f"they can sign in again until you disable them at {printable(result.issuer)}")
