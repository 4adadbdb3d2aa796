"""The ``kvorum member invite`` command, which authorizes a new machine to join a cluster."""

from pathlib import Path

import click

from kvorum.cli.commands import Command
from kvorum.cli.console import (
    ConnectionOptions,
    node_options,
    output_option,
    print_message,
    print_result,
)
from service.certificates.authority import KEY, Authority, AuthorityError
from service.certificates.invitation import invite as create_invitation
from service.cli.tls import check_name, directory_option, host_option


@click.command(cls=Command, examples=["n4", "n4 --dir /etc/kvorum-tls --join 10.0.0.1:8300"])
@click.argument("name")
@directory_option
@click.option(
    "--join",
    metavar="HOST:PORT,...",
    help="Peer addresses for the new node to contact. Default: all current members.",
)
@click.option(
    "--first", is_flag=True, help="Bootstrap a new cluster instead of joining an existing one."
)
@host_option
@output_option
@node_options
def invite(
    name: str,
    *,
    directory: Path,
    join: str | None,
    first: bool,
    hosts: tuple[str, ...],
    nodes: ConnectionOptions,
    output: str,
) -> None:
    """Invite a new machine to join the cluster as NAME.

    Run this on the machine that holds the CA key. It prints a command to run on the new machine.
    The invitation expires after one hour. It's single-use, except with --first, where there's no
    cluster yet to enforce that.
    """
    check_name(name)
    if first and join is not None:
        raise click.UsageError(
            f"--first can't be combined with --join {join}; a node either bootstraps a cluster or"
            " joins one"
        )
    if not first and not (directory / KEY).exists():
        # Don't suggest creating a CA, because the cluster wouldn't trust it.
        raise AuthorityError(
            f"{directory} contains no CA; point --dir at the directory with the cluster's CA (for"
            " kvorum dev or make run, --dir .kvorum/tls)"
        )
    authority = Authority.load(directory)
    if first:
        join = ""
    elif not join:
        with nodes.client() as client:
            join = ",".join(member["address"] for member in client.members()["members"])
    invitation = create_invitation(authority, name, directory / name, join, hosts=hosts)
    print_message(
        "Use this invitation on the new machine within an hour. Keep it secret, because it contains"
        f" the private key of {name}."
    )
    # Use an environment variable, because other users can see command-line arguments.
    print_result(
        output,
        {"name": name, "invitation": invitation},
        f"KVORUM_INVITATION={invitation} kvorum server",
    )
