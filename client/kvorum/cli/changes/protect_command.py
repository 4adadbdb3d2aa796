"""``kvorum protect``: set, list and remove the rules of protected prefixes."""

from typing import Any

import click

from kvorum.cli.commands import Command
from kvorum.cli.console import (
    Nodes,
    columns,
    output_option,
    printable,
    say,
    write_options,
)
from kvorum.cli.history.common import print_array
from kvorum.cli.history.display import heading


@click.command(
    cls=Command, examples=["shop/prod/ --steps 1,25% --confirm 10m", "shop/prod/ --remove"]
)
@click.argument("prefix", default="")
@click.option("--steps", metavar="1,25%", help="The steps of each rollout.")
@click.option("--bake", metavar="DURATION", help="The shortest time of a step. Default: 2m.")
@click.option("--confirm", metavar="DURATION", help="The shortest confirm time. Default: --bake.")
@click.option("--gate", "gates", metavar="NAME", multiple=True, help="A gate of each rollout.")
@click.option("--remove", is_flag=True, help="Remove the rule of PREFIX.")
@output_option
@write_options
def protect(*, prefix: str, remove: bool, output: str, nodes: Nodes, **rule: Any) -> None:
    """Let only rollouts with these steps change the keys below PREFIX. This replaces the whole rule
    of PREFIX, and needs operator:write and the right to write PREFIX. Without options, list the
    rules.
    """
    if any(setting not in (None, ()) for setting in rule.values()) and (
        remove or not rule["steps"]
    ):
        raise click.UsageError("give either --remove, or a rule with --steps such as 1,25%")
    with nodes.writer() as client:
        if remove:
            client.unprotect(prefix)
            say(f"removed the rule of {printable(prefix)}")
            return
        found = [client.protect(prefix, **rule)] if rule["steps"] else client.protections(prefix)
    if output == "json":
        print_array(found)
    elif found:
        rows = [(x.prefix, ",".join(x.steps), x.bake, x.confirm, ",".join(x.gates)) for x in found]
        titles = "PREFIX", "STEPS", "BAKE", "CONFIRM", "GATES"
        click.echo(columns([titles, *(list(map(printable, row)) for row in rows)]))
        for name, made in (
            (protection.prefix, made) for protection in found for made in protection.emergencies
        ):
            click.echo("\n".join(["", *heading(made, f"  [emergency {printable(name)}]")]))
    else:
        say("no protected prefixes" + "; to protect this one, add --steps" * bool(prefix))
    for other in (name for protection in found for name in protection.unprotected):
        say(f"warning: the instances also read {printable(other)}, which is not protected")
