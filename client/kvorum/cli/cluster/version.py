"""``kvorum version``: shows the versions of kvorum and Python."""

import click

from kvorum.cli.commands import Command, version_line, versions
from kvorum.cli.console import output_option, print_result


@click.command(cls=Command, examples=["", "-o json"])
@output_option
def version(output: str) -> None:
    """Show the version of kvorum and the version of Python."""
    print_result(output, versions(), version_line())
