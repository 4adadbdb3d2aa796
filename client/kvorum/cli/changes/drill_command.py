"""``kvorum drill``: tests whether health checks and gates detect a deliberately bad change."""

from typing import Unpack

import click

from kvorum.cli.changes.apply_command import (
    canary_option,
    dry_run_option,
    ignore_denied_option,
    review_and_apply,
)
from kvorum.cli.changes.apply_inputs import ApplyOptions, ChangeInput, input_options
from kvorum.cli.commands import Command
from kvorum.cli.console import ConnectionOptions, output_option, write_options, yes_option
from kvorum.cli.durations import Duration
from kvorum.cli.history.secrets import secrets_option


@click.command(
    cls=Command,
    examples=[
        "--prefix shop/prod/ --set db/port=1",
        "broken.yaml --prefix shop/prod/ --group worker --gate errors",
    ],
)
@input_options
@click.option("--group", metavar="NAME", help="The group to test. Required if there are several.")
@canary_option
@click.option("--bake", type=Duration(), help="How long to wait for a failure. Default: 2m.")
@click.option("--gate", "gates", multiple=True, metavar="NAME", help="Also test this gate.")
@click.option(
    "--ignore-error-rates",
    is_flag=True,
    help="Don't count failed requests. Requires operator:write on a protected prefix.",
)
@ignore_denied_option
@dry_run_option
@secrets_option
@yes_option
@output_option
@write_options
def drill(
    *,
    prefix: str,
    prune: bool,
    group: str | None,
    canary: str | None,
    bake: str | None,
    gates: tuple[str, ...],
    ignore_error_rates: bool,
    ignore_denied: bool,
    dry_run: bool,
    yes: bool,
    output: str,
    nodes: ConnectionOptions,
    **inputs: Unpack[ChangeInput],
) -> None:
    """Test your checks by sending a deliberately bad change to one instance.

    Specify the change as you would for "kvorum apply", using values that pass validation but break
    your application. No keys are written, but the instance really runs the bad values until they're
    detected or the bake time ends, so start in staging.

    The exit code is 0 if a health check, crash, error rate, or gate detected the change and the
    instance then recovered. It's 17 if nothing detected it, and 18 if the drill was inconclusive.
    """
    options = ApplyOptions(
        drill=True,
        prune=prune,
        group=group,
        canary=canary,
        bake=bake,
        gates=gates,
        ignore_error_rates=ignore_error_rates,
        force=ignore_denied or inputs["force"],
    )
    review_and_apply(nodes, prefix, inputs, options, dry_run=dry_run, yes=yes, output=output)
