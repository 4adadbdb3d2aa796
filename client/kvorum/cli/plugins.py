"""Discovery of CLI plugins.

A package adds a command by declaring a ``kvorum.commands`` entry point that refers to a
:class:`click.Command`. The server registers its commands this way so that the CLI can be installed
on its own.
"""

from functools import cache
from importlib.metadata import EntryPoint, entry_points
from typing import Any

import click

from kvorum.cli.commands import Group
from kvorum.errors import KvorumError

GROUP = "kvorum.commands"
MEMBER_GROUP = "kvorum.member.commands"
"""Entry point group for extra ``kvorum member`` subcommands."""
CHECK_GROUP = "kvorum.snapshot.checks"
"""Entry point group for ``snapshot inspect`` validators, which take a file's ``read`` method."""
SERVER_COMMANDS = frozenset({"server", "dev", "data", "tls", "kubernetes"})


class ServerMissing(KvorumError):
    """The requested command is part of the server, which is not installed."""


@cache
def installed(group: str = GROUP) -> dict[str, EntryPoint]:
    """Return a group's entry points by name, without importing them."""
    return {entry_point.name: entry_point for entry_point in entry_points(group=group)}


class PluginGroup(Group):
    """A command group that also loads subcommands from ``entry_points_group``."""

    def __init__(self, *args: Any, entry_points_group: str, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._group = entry_points_group

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted({*super().list_commands(ctx), *installed(self._group)})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        entry_point = installed(self._group).get(cmd_name)
        return super().get_command(ctx, cmd_name) if entry_point is None else entry_point.load()


def load(name: str) -> click.Command | None:
    """Import a plugin command, or return None if it doesn't exist.

    :raises ServerMissing: if it's a server command and the server isn't installed.
    """
    if name in installed():
        command = installed()[name].load()
        if not isinstance(command, click.Command):
            raise TypeError(f"{name} is not a command")
        return command
    if name in SERVER_COMMANDS:
        raise ServerMissing(
            f"kvorum {name} requires kvorum-server, which is not installed; to install it, run"
            " this in a clone of the repository:\n"
            "  pip install './client[cli]' './raft[http,sqlite]' ./service\n"
            "or this in the directory containing the release files:\n"
            "  pip install --no-deps --requirement requirements.txt"
        )
    return None
