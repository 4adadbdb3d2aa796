"""Descriptions of cluster problems and their fixes, for the web UI and ``kvorum status``."""

import shlex
from collections.abc import Iterable, Sequence
from typing import Annotated

import msgspec

from kvorum.text import counted
from service.api.openapi.annotations import one_of
from service.ipc.report import NodeReport

DOWN, BEHIND = "down", "behind"
"""Problem severities, which double as node health states."""

_NUMBERS = ("no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine")


class Problem(msgspec.Struct, frozen=True):
    """A cluster problem and how to fix it.

    :param node: the affected node's name, or null for a cluster-wide problem.
    :param command: a shell command that fixes the problem, if there is one.
    """

    kind: str
    severity: Annotated[str, one_of(DOWN, BEHIND)]
    node: str | None
    title: str
    detail: str
    remedy: str
    command: str | None = None


class Margin(msgspec.Struct, frozen=True):
    """The cluster's failure tolerance.

    :param quorum: the number of voters required to commit a write.
    :param spare_voters: how many more voters can fail. Negative if quorum is lost.
    """

    voters: int
    quorum: int
    spare_voters: int


def margin(voters_up: Iterable[bool]) -> Margin:
    """Compute the failure tolerance, given whether each voter is up."""
    voters = list(voters_up)
    quorum = len(voters) // 2 + 1
    return Margin(len(voters), quorum, sum(voters) - quorum)


def margin_from_report(report: NodeReport) -> Margin:
    """Compute the failure tolerance from one node's point of view."""
    return margin(
        member.name not in report.unreachable for member in report.members if member.voter
    )


def spell_number(number: int) -> str:
    """Spell out numbers up to nine, and use digits for larger ones."""
    return _NUMBERS[number] if 0 <= number < len(_NUMBERS) else f"{number:,}"


def join_names(names: Sequence[str]) -> str:
    """Join names for use in a sentence, as in ``a, b and c``."""
    return " and ".join(filter(None, (", ".join(names[:-1]), *names[-1:])))


def outages(
    down: Sequence[str], tolerance: Margin, start_command: str, empty: Sequence[str]
) -> list[Problem]:
    """Return a problem for each unreachable member, preceded by one for any loss of quorum.

    :param down: the names of the unreachable members.
    :param start_command: the shell command that starts a node, with ``NODE`` in place of its name.
    :param empty: the names of nodes that are known to be running with no data.
    """
    problems = [_empty(name) if name in empty else _down(name, start_command) for name in down]
    if tolerance.spare_voters >= 0 or not down:
        return problems
    quorum_lost = Problem(
        "no-quorum",
        DOWN,
        None,
        "This node can't accept writes",
        f"Writes require {spell_number(tolerance.quorum)} of"
        f" {spell_number(tolerance.voters)} voting nodes.",
        "Start or reconnect enough nodes for a majority. If most nodes have permanently lost"
        " their data, follow docs/operations/recovery.md in kvorum's documentation.",
    )
    return [quorum_lost, *problems]


def _down(name: str, start_command: str) -> Problem:
    return Problem(
        "down",
        DOWN,
        name,
        f"{name} is down or unreachable",
        f"If {name} is running, check its network, disk, and clock.",
        f"If {name} has stopped, start it.",
        start_command.replace("NODE", shlex.quote(name)) or None,
    )


def _empty(name: str) -> Problem:
    return Problem(
        "down",
        DOWN,
        name,
        f"{name} has an empty disk",
        f"{name} is running, but can't vote until it rejoins.",
        "If the cluster has a leader and this persists, check the node's logs.",
    )


def election() -> Problem:
    """Describe a cluster that has a quorum but no leader."""
    return Problem(
        "election",
        BEHIND,
        None,
        "Leader election in progress",
        "Writes are paused until a leader is elected. This usually takes about a second.",
        "If it takes longer than a minute, check the network between the nodes.",
    )


def waiting(name: str, reason: str) -> Problem:
    """Describe a node that's running but not ready."""
    remedy = f"If this persists, check the logs on {name}."
    return Problem("waiting", BEHIND, name, f"{name} is not ready", f"Reason: {reason}.", remedy)


def cut_off(name: str, leader: str) -> Problem:
    """Describe a running node that the leader isn't hearing from."""
    return Problem(
        "behind",
        BEHIND,
        name,
        f"{name} has no contact with the leader",
        f"{name} is running, but {leader} isn't receiving its messages.",
        f"If this persists, check the network between {name} and {leader}.",
    )


def behind(name: str, entries: int) -> Problem:
    """Describe a node with high replication lag."""
    return Problem(
        "behind",
        BEHIND,
        name,
        f"{name} is behind by {counted(entries, 'entry', 'entries')}",
        f"{name} is catching up with the leader.",
        f"If the lag doesn't decrease, check the disk and network on {name}.",
    )


def low_disk(name: str, free_bytes: int) -> Problem:
    return Problem(
        "disk",
        BEHIND,
        name,
        f"{name} is low on disk space",
        f"{free_bytes // 1_000_000:,} MB free. {name} will pause if its disk fills up.",
        "Expand the disk, or delete files outside the data directory.",
    )


def wrong_address(warning: str) -> Problem:
    """Wrap a member address warning, which already explains the fix."""
    title = "A node's address is incorrect"
    detail = "Other nodes may be unable to reach it."
    return Problem("address", BEHIND, None, title, detail, f"Reason: {warning}.")


def certificate(name: str, warning: str) -> Problem:
    """Wrap a certificate warning, which already explains the fix."""
    title = f"A certificate on {name} needs attention"
    detail = "Connections fail without a valid certificate."
    return Problem("certificate", BEHIND, name, title, detail, f"Reason: {warning}.")


def replication(name: str, warning: str) -> Problem:
    """Wrap a replication warning, which already explains the fix."""
    title = f"{name} had a replication problem"
    detail = "Changes may be slow or fail if this happens again."
    return Problem("replication", BEHIND, name, title, detail, f"Reason: {warning}.")


def failed_task(name: str, warning: str) -> Problem:
    """Wrap a background task warning, which already explains the fix."""
    title = f"A background task on {name} has stopped"
    detail = "The node is skipping some of its maintenance."
    return Problem("task", BEHIND, name, title, detail, f"Reason: {warning}.")


def ignored_acl_settings(names: Sequence[str], policy: str) -> Problem:
    """Describe nodes whose ACL settings are stricter than the cluster's mode."""
    return Problem(
        "acl",
        BEHIND,
        None,
        f"The ACL settings on {join_names(names)} aren't in effect",
        "Clients without a token can read and change keys.",
        "To keep it that way, confirm the current mode with 'kvorum acl disable' or 'kvorum acl"
        " enable --default-policy allow'. To apply the settings, give your applications tokens"
        " (see docs/operations/acls.md) and run this command.",
        f"kvorum acl enable --default-policy {policy}",
    )


def replaced_token(accessor: str) -> Problem:
    """Describe the token that ``acl_initial_management`` had before it was changed."""
    return Problem(
        "acl",
        BEHIND,
        None,
        "The previous initial management token is still valid",
        "Changing acl_initial_management adds a token, but doesn't delete the old one.",
        f"To keep it, run 'kvorum acl token update {accessor} --description TEXT'. Otherwise, run"
        " this command once every node has the new setting.",
        f"kvorum acl token delete {accessor}",
    )


def ignored_client_ca(names: Sequence[str]) -> Problem:
    """Describe nodes that have a CA for client certificates, but don't serve HTTPS."""
    return Problem(
        "certificate",
        BEHIND,
        None,
        f"The api_tls_client_ca setting on {join_names(names)} isn't in effect",
        "It only applies to HTTPS, so clients can connect without a certificate.",
        "Set api_tls_bind, and set api_http to false once your clients use HTTPS. If you don't need"
        " client certificates, remove api_tls_client_ca.",
    )


def missing_backup_key(names: Sequence[str]) -> Problem:
    """Describe nodes that can't encrypt backups, although others do."""
    return Problem(
        "backup",
        BEHIND,
        None,
        f"The backup_key_file setting is missing on {join_names(names)}",
        "Other nodes encrypt backups, so they fail while a node without the key is the leader.",
        "Set backup_key_file on every node, or remove it from all of them.",
    )


def wrong_clock(warning: str) -> Problem:
    """Wrap a clock skew warning."""
    return Problem(
        "clock",
        BEHIND,
        None,
        warning[:1].upper() + warning[1:],
        "Clock skew makes tokens and certificates expire at the wrong time.",
        "Synchronize the clocks of both machines, for example with NTP.",
    )


def mixed_versions(versions: Sequence[str]) -> Problem:
    return Problem(
        "versions",
        BEHIND,
        None,
        "Nodes are running different versions",
        f"Found {join_names(versions)}. New features are enabled once all nodes support them.",
        "Upgrade the remaining nodes, one at a time.",
    )
