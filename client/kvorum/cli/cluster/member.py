"""``kvorum member``: manage cluster membership. Followers forward these requests to the leader."""

import time
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import urlencode

import click

from kvorum import Client, ClientError
from kvorum.cli.cluster.status import last_contact
from kvorum.cli.console import (
    FAILED,
    SUCCESS,
    ConnectionOptions,
    confirm,
    exit_if_nonzero,
    format_table,
    node_options,
    output_option,
    print_json,
    print_message,
    printable,
    write_options,
    yes_option,
)
from kvorum.cli.durations import Seconds
from kvorum.cli.plugins import MEMBER_GROUP, PluginGroup
from kvorum.errors import UNKNOWN, Unreachable

_COLUMNS = (
    ("NAME", "name"),
    ("ID", "id"),
    ("ADDRESS", "address"),
    ("SUFFRAGE", "suffrage"),
    ("LEADER", "leader"),
    ("CAUGHT UP", "caught_up"),
    ("MATCH", "match_index"),
    ("NEXT", "next_index"),
    ("STATE", "state"),
    ("LAST CONTACT", "last_contact_ms"),
    ("BECOMES", "promotion"),
)
_EFFECT_ROWS = (
    ("Voters", "voters"),
    ("Quorum size", "quorum"),
    ("Failure tolerance", "spare_voters"),
)
_KEEP_RETRY_SECONDS = 60.0
"""How long ``keep`` retries when there's no leader or the outcome is unknown."""


@click.group(cls=PluginGroup, entry_points_group=MEMBER_GROUP, examples=["list", "remove n3"])
def member() -> None:
    """Manage cluster membership.

    You can refer to a member by its name or ID.
    """


@member.command("list", examples=["", "--stale -o json"])
@click.option(
    "--stale", is_flag=True, help="Use the node's local state, even if there's no leader."
)
@output_option
@node_options
def list_members(*, stale: bool, output: str, nodes: ConnectionOptions) -> None:
    """List cluster members.

    Replication progress is only available from the leader.
    """
    with nodes.client() as client:
        _print_members(client.members(stale=stale), output)


@member.command(examples=["n4 10.0.0.4:8300", "n4 10.0.0.4:8300 --learner"])
@click.argument("name")
@click.argument("peer_address", metavar="ADDRESS")
@click.option(
    "--learner",
    is_flag=True,
    help="Keep the node as a non-voting learner.",
)
@output_option
@write_options
def add(
    *, name: str, peer_address: str, learner: bool, output: str, nodes: ConnectionOptions
) -> None:
    """Add a node to the cluster.

    The node NAME must already be running and waiting to join at the peer address ADDRESS
    (host:port). It joins as a non-voting learner and becomes a voter once it catches up.
    """
    with nodes.writer() as client:
        result = client.add_member(name, peer_address, voter=not learner)
    _print_result(result, _describe_addition(result, name), output)


@member.command(examples=["n3 n4 10.0.0.4:8300", "n3 n4 node4:8300 -o json"])
@click.argument("old", metavar="MEMBER")
@click.argument("name")
@click.argument("peer_address", metavar="ADDRESS")
@yes_option
@output_option
@write_options
def replace(
    *, old: str, name: str, peer_address: str, yes: bool, output: str, nodes: ConnectionOptions
) -> None:
    """Replace a member with a new node.

    The node NAME, at the peer address ADDRESS, joins as a non-voting learner. Once it catches up, a
    single membership change promotes it and removes MEMBER. You'll be asked to confirm the effect
    on quorum first.
    """
    with nodes.writer() as client:
        if not yes:
            _confirm_change(client, "replace", old)
        result = client.add_member(name, peer_address, replaces=old)
    _print_result(result, _describe_addition(result, name, old), output)


@member.command(examples=["n4", "n4 -o json"])
@click.argument("name", metavar="MEMBER")
@output_option
@write_options
def promote(*, name: str, output: str, nodes: ConnectionOptions) -> None:
    """Promote a learner to a voter."""
    with nodes.writer() as client:
        result = client.promote_member(name)
    _print_result(result, f"promoted: {name}", output)


@member.command(examples=["n3", "n3 -o json"])
@click.argument("name", metavar="MEMBER")
@output_option
@write_options
def demote(*, name: str, output: str, nodes: ConnectionOptions) -> None:
    """Demote a voter to a non-voting learner."""
    with nodes.writer() as client:
        result = client.demote_member(name)
    _print_result(result, f"demoted: {name}", output)


@member.command(examples=["n3", "n3 --yes --http-addr 127.0.0.1:8502"])
@click.argument("name", metavar="MEMBER")
@yes_option
@output_option
@write_options
def remove(*, name: str, yes: bool, output: str, nodes: ConnectionOptions) -> None:
    """Remove a member from the cluster.

    You'll be asked to confirm the effect on quorum first. To bring the node back later, empty its
    data directory and add or invite it again.
    """
    with nodes.writer() as client:
        if not yes:
            _confirm_change(client, "remove", name)
        result = client.remove_member(name)
    _print_result(result, f"removed: {name}", output)


@member.command(examples=["n1 n2 n3", "kvorum-0 --drain 30"])
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@click.option(
    "--drain",
    type=Seconds(0, 3600),
    default="10s",
    show_default=True,
    help="How long departing members keep serving, marked not ready, before removal.",
)
@output_option
@write_options
def keep(*, names: tuple[str, ...], drain: float, output: str, nodes: ConnectionOptions) -> None:
    """Remove all members except those listed.

    A removed node won't rejoin while it's running, but joins as a new member if you restart it.
    Nothing changes if the remaining voters couldn't form a quorum. Unknown names are ignored, and
    the command is safe to retry.
    """
    result = _keep_with_retries(names, nodes, prepare=True)
    departing = ", ".join(sorted({member["name"] for member in result["members"]} - set(names)))
    if departing:
        print_message(f"marked not ready, removing in {drain:g} seconds: {printable(departing)}")
        time.sleep(drain)
        result = _keep_with_retries(names, nodes, prepare=False)
    _print_result(
        result, f"removed: {departing}" if departing else "there are no other members", output
    )


@member.command(examples=["", "n2"])
@click.argument("name", metavar="[MEMBER]", default="")
@output_option
@node_options
def transfer(*, name: str, output: str, nodes: ConnectionOptions) -> None:
    """Transfer leadership to another voter.

    If you omit MEMBER, the leader picks the most recently started voter that's up to date. Writes
    pause until the new leader is ready.
    """
    with nodes.client() as client:
        result = client.transfer_leadership(name)
    leader = next(
        (member for member in result.get("members") or [] if member["id"] == result.get("id")),
        {"id": "?", "name": "?"},
    )
    has_other_leader = name not in {"", leader["id"], leader["name"]}
    _print_result(
        result,
        f"{leader['name']} is now the leader"
        + (f", not {name}, because an election intervened" if has_other_leader else ""),
        output,
    )
    exit_if_nonzero(FAILED if has_other_leader else SUCCESS)


def _keep_with_retries(
    names: tuple[str, ...], nodes: ConnectionOptions, *, prepare: bool
) -> dict[str, Any]:
    """Remove all members except ``names``, or with ``prepare``, just mark them not ready.

    Retry transient failures on a new connection so that a load balancer can pick another node.
    """
    deadline = time.monotonic() + _KEEP_RETRY_SECONDS
    while True:
        try:
            with nodes.writer() as client:
                return client.keep_members(names, prepare=prepare)
        except ClientError as error:
            is_transient = isinstance(error, Unreachable) or error.outcome == UNKNOWN
            if not (is_transient or error.status == 503) or time.monotonic() >= deadline:
                raise
            print_message(f"retrying: {printable(str(error))}")
        time.sleep(1)


def _confirm_change(client: Client, action: str, name: str) -> None:
    """Show how a membership change would affect quorum and prompt for confirmation.

    :raises ClientError: if the preview shows that the change isn't possible.
    """
    query = urlencode({"action": action, "member": name}, errors="surrogateescape")
    effect = client.call("GET", f"/v1/cluster/preview?{query}")
    if not effect["possible"]:
        raise ClientError(f"{printable(effect['summary'])} Nothing was changed.")
    print_message(printable(effect["summary"]))
    for warning in effect["warnings"]:
        print_message(f"warning: {printable(warning)}")
    rows = [
        (title, max(0, effect["before"][field]), max(0, effect["after"][field]))
        for title, field in _EFFECT_ROWS
    ]
    print_message(format_table([("EFFECT", "NOW", "AFTER"), *rows]))
    confirm(f"{action} {printable(name)}")


def _describe_addition(result: Mapping[str, Any], name: str, old: str = "") -> str:
    """Describe the member as it is now, since adding an existing member changes nothing.

    :param old: the member that it was asked to replace, if any.
    """
    # A node can share its name with the member that it's replacing, so find it by ID.
    members = {member["id"]: member for member in result.get("members", ())}
    added = members.get(result.get("id"), {})
    text = f"added: {name} as a {added.get('suffrage', 'learner')}"
    if promotion := added.get("promotion"):
        change = f"replace {old}" if old and promotion["replaces"] else "become a voter"
        text += f"; it will {change} once it catches up"
    return text


def _print_result(result: Mapping[str, Any], text: str, output: str) -> None:
    """Print a result message to stderr and the updated member list to stdout."""
    print_message(printable(text))
    if result.get("notice"):
        print_message(printable(str(result["notice"])))
    _print_members(result, output)


def _print_members(content: Mapping[str, Any], output: str) -> None:
    if output == "json":
        print_json(content)
    else:
        members = content.get("members") or []
        rows = [
            [_format_cell(member, name, members) for _title, name in _COLUMNS] for member in members
        ]
        click.echo(format_table([[title for title, _name in _COLUMNS], *rows]))


def _format_cell(member: Mapping[str, Any], name: str, members: Sequence[Mapping[str, Any]]) -> str:
    value = member.get(name)
    if name == "promotion":
        for other in members:
            if (other.get("promotion") or {}).get("replaces") == member["id"]:
                return f"removed once {printable(other['name'])} catches up"
    if name == "promotion" and isinstance(value, dict):
        return "voter" + (
            f", replacing {printable(str(value['replaces']))}" if value.get("replaces") else ""
        )
    if name == "last_contact_ms":
        return last_contact(member)
    if value is None or isinstance(value, bool):
        return {True: "yes", False: "no", None: "-"}[value]
    return printable(str(value))
