"""Option parsing for ``kvorum sidecar``."""

import grp
import logging
import os
import re
from pathlib import Path
from typing import Any

import click

from kvorum.addresses import Address, parse_address
from kvorum.cli.commands import Command
from kvorum.cli.console import ConnectionOptions, node_options, show_warnings
from kvorum.cli.programs.child import seconds_option
from kvorum.cli.programs.exec_command import START_SECONDS, instance_options
from kvorum.cli.sidecar.files import RENDERED
from kvorum.cli.sidecar.orphans import run_as_init_if_pid1
from kvorum.cli.sidecar.runner import Options, Sidecar
from kvorum.errors import KvorumError
from kvorum.formats.targets import is_file_path

RELOAD_SECONDS = 5.0
"""Default start period without ``--restart``."""


def _parse_render_name(name: str) -> str:
    if not is_file_path(name) or Path(name).suffix not in RENDERED:
        raise click.BadParameter(f"{name!r} must be a name that ends with {', '.join(RENDERED)}")
    return name


def _parse_mode(text: str) -> tuple[str, int]:
    pattern, _, mode = text.rpartition("=")
    if not re.fullmatch(r"0?[4-7][0-7][0-7]", mode):
        raise click.BadParameter(f"{mode!r} must be an octal number from 400 to 777, such as 640")
    return pattern or "*", int(mode, 8)


def _parse_group(name: str) -> int:
    try:
        group_id = int(name) if re.fullmatch("[0-9]{1,9}", name) else grp.getgrnam(name).gr_gid
    except KeyError:
        raise click.BadParameter(f"this machine has no group {name!r}") from None
    if os.geteuid() and group_id not in {os.getegid(), *os.getgroups()}:
        raise click.BadParameter(f"the sidecar must run as root, or as a member of {name!r}")
    return group_id


def _parse_command(text: str) -> str:
    if not text.strip():
        raise click.BadParameter("must not be empty; specify a command, or omit the option")
    return text


def _parse_loopback_address(text: str) -> Address:
    if not re.fullmatch(r"(127(\.[0-9]{1,3}){3}|localhost|\[::1]):[0-9]+", text):
        raise click.BadParameter(f"{text!r} must be a loopback address, such as 127.0.0.1:8500")
    return parse_address(text)


@click.command(
    cls=Command,
    examples=[
        "--prefix edge/ --dir /run/edge --reload 'nginx -s reload' --process 'pgrep -ox nginx'",
        "--prefix shop/prod/ --dir /run/shop --render shop.yaml --restart 'systemctl restart shop'",
        "--prefix traefik/ --listen 127.0.0.1:8500 --check http://127.0.0.1:8080/",
    ],
)
@instance_options
@click.option("--dir", type=Path, metavar="DIR", help="Write each key as a file in DIR/current/.")
@click.option(
    "--render",
    type=_parse_render_name,
    multiple=True,
    metavar="NAME",
    help="Also write all keys as one .yaml, .json, or .properties file.",
)
@click.option(
    "--mode",
    "modes",
    type=_parse_mode,
    multiple=True,
    metavar="[PATTERN=]MODE",
    help="Octal mode for all files, or those matching PATTERN. Default: 600, or 640 with"
    " --file-group.",
)
@click.option(
    "--file-group", type=_parse_group, metavar="GROUP", help="Unix group that owns the files."
)
@click.option(
    "--listen",
    type=_parse_loopback_address,
    metavar="HOST:PORT",
    help="Serve the Consul API on this loopback address.",
)
@click.option(
    "--validate",
    metavar="COMMAND",
    help="Command that validates new files. Runs in their directory.",
)
@click.option("--reload", metavar="COMMAND", help="Command that reloads the application.")
@click.option("--restart", metavar="COMMAND", help="Command that restarts the application.")
@click.option(
    "--process",
    type=_parse_command,
    metavar="COMMAND",
    help="Command that prints the application's PID or start time, to detect crashes.",
)
@seconds_option(
    "--timeout",
    (0.1, 3600),
    default=30,
    help_text="Timeout for --validate, --reload, --restart, and --process.",
)
@seconds_option(
    "--start-period",
    (0, 3600),
    default=None,
    help_text=(
        "How long the application has to become healthy after a change. Default:"
        f" {START_SECONDS:g}s with --restart, otherwise {RELOAD_SECONDS:g}s."
    ),
)
@node_options
def sidecar(
    *,
    nodes: ConnectionOptions,
    start_period: float | None,
    modes: tuple[tuple[str, int], ...],
    **others: Any,
) -> None:
    """Serve keys to an application as files or over HTTP.

    The sidecar writes keys to --dir or serves them through a Consul-compatible API on --listen, and
    reports your application's health during rollouts. If --validate, --reload, or --restart fails
    or times out, the change is rejected and the application keeps its previous configuration.

    If you set both --reload and --restart, each group's first canary is also restarted to verify
    that it can start with the change. With only --restart, every change triggers a restart.

    Send SIGUSR1 to the sidecar before stopping your application so that the shutdown isn't reported
    as a failure.
    """
    if start_period is None:
        start_period = START_SECONDS if others["restart"] else RELOAD_SECONDS
    if others["file_group"] is not None:
        modes = (("*", 0o640), *modes)
    options = Options(modes=modes, start_period=start_period, **others)
    if not options.dir and (options.render or options.validate or not options.listen):
        raise click.UsageError("specify --dir or --listen; --render and --validate require --dir")
    run_as_init_if_pid1()
    show_warnings()
    try:
        runner = Sidecar(nodes.client(), options)
    except KvorumError:
        raise
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    logging.getLogger("kvorum").setLevel(logging.INFO)
    runner.run()
