"""``kvorum version``: shows the versions of kvorum and Python."""

import click

from kvorum.cli.commands import Command, version_line


@click.command(cls=Command, examples=["", "-o json"])
def version() -> None:
    """Show the version of kvorum and the version of Python."""
    click.echo(version_line())
