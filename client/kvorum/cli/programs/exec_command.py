"""``kvorum exec``: runs a program with keys as its variables, and restarts it after changes."""

import os
import random
import threading
from collections.abc import Callable
from dataclasses import replace
from itertools import pairwise
from pathlib import PurePath
from queue import SimpleQueue

import click

from kvorum import Timings
from kvorum.cli.commands import Command
from kvorum.cli.console import Nodes, leave, node_options, say, show_warnings
from kvorum.cli.programs.checks import health_check
from kvorum.cli.programs.child import Child, seconds_option, stop_option
from kvorum.cli.programs.environment import Environment, without_credentials
from kvorum.live.errors import Invalid
from kvorum.live.identity import Identity
from kvorum.live.lifecycle.exits import NORMAL_CODES, crash_of_code
from kvorum.live.watcher import SettingsWatcher

QUIET_SECONDS = 1.0
"""A burst of changes is over when no key has changed for this time."""
QUIET_WAITS_MAX = 10
"""Keys that never stop changing still reach the program after this many waits."""
RESTART_DELAY_SECONDS = 5
START_SECONDS = 30.0
UNCHECKED_START_SECONDS = 10.0
"""The start period without a check. It is shorter, because no success ends it early."""
_DAY_SECONDS = 86_400
_SCRIPTS = (".py", ".js", ".mjs", ".cjs", ".ts", ".jar", ".dll", ".rb", ".php", ".pl", ".sh")

Variables = dict[bytes, bytes]


class Restarts:
    """Restarts the child program when its keys change. The thread that watches the keys requests
    each restart, and the main thread performs it.
    """

    def __init__(self, child: Child) -> None:
        self._child = child
        self._wanted: SimpleQueue[tuple[Variables, threading.Event]] = SimpleQueue()

    def apply(self, _old: Variables, new: Variables) -> None:
        """Ask the main thread to restart the program with the environment ``new``. Block until the
        restart, so that the change is not reported to the cluster before it is in use. If the
        program exits for good instead, this call never returns.
        """
        done = threading.Event()
        self._wanted.put((new, done))
        self._child.wake()
        done.wait()

    def run(self, first: Variables, watcher: SettingsWatcher[Variables]) -> int:
        """Start the program with the environment ``first``, and restart it after each change of its
        keys. Return its exit code when it exits for good.
        """
        child = self._child
        child.start(first)
        while True:
            child.wait(until=lambda: not (self._wanted.empty() or child.was_told_to_end))
            if child.code is not None and not self._outlives_trial(watcher):
                return child.stop()
            variables, done = self._wanted.get()
            is_trial = watcher.source == "trial"
            what = f"rollout {watcher.rollout}" if is_trial else f"revision {watcher.index}"
            say(f"kvorum: restarting the program with {what}")
            code = child.stop()
            if child.was_told_to_end:
                return code
            child.start(variables)
            done.set()

    def _outlives_trial(self, watcher: SettingsWatcher[Variables]) -> bool:
        """Return whether to restart the program after it has exited. It is restarted only if it
        crashed while trying a rollout's values. In that case, reject these values, and wait until
        the watcher supplies the environment for the restart.
        """
        child = self._child
        if child.was_told_to_end or child.code in NORMAL_CODES or not (rollout := watcher.rollout):
            return False
        if self._wanted.empty():
            problem = Invalid("", f"the program exited with code {child.code}")
            say(f"kvorum: rollout {rollout} was rejected: {problem}")
            watcher.reject_trial(problem)
        child.stop()
        child.idle(until=lambda: not (self._wanted.empty() and watcher.rollout))
        return not (self._wanted.empty() or child.was_told_to_end)


def instance_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that ``exec`` and ``sidecar`` share."""
    options = [
        click.option(
            "--prefix",
            "prefixes",
            metavar="PREFIX",
            multiple=True,
            required=True,
            help="Pass the keys below this prefix. If you give several, later ones win.",
        ),
        click.option(
            "--allow-empty", metavar="PREFIX", multiple=True, help="This --prefix may have no keys."
        ),
        click.option("--name", help='The name in "kvorum clients". Default: PROGRAM@HOST:PREFIX.'),
        click.option(
            "--group",
            metavar="LABEL",
            help="A rollout tries a change in each group, such as a zone. Default: KVORUM_GROUP.",
        ),
        click.option(
            "--check",
            metavar="URL|COMMAND",
            help="Shows that the program is healthy: by a status below 400, or by exit code 0.",
        ),
    ]
    for option in reversed(options):
        command = option(command)
    return command


@click.command(
    "exec",
    cls=Command,
    examples=[
        "--prefix shop/prod/ --env-prefix APP_ -- node server.js",
        "--prefix shop/base/ --prefix shop/prod/ --env-prefix APP_ -- ./worker",
    ],
)
@click.argument("program", nargs=-1, required=True, metavar="-- PROGRAM [ARGUMENT]...")
@instance_options
@click.option(
    "--env-prefix",
    metavar="TEXT",
    required=True,
    help="Begin all names with this, such as APP_. With '', a writer of the keys can run code.",
)
@click.option("--pass-token", is_flag=True, help="Let the program inherit the token's variables.")
@click.option("--no-rollouts", is_flag=True, help="Use only stored keys; take no part in rollouts.")
@click.option("--once", is_flag=True, help="For jobs: never restart. Implies --no-rollouts.")
@seconds_option(
    "--restart-delay",
    (0, _DAY_SECONDS),
    default=RESTART_DELAY_SECONDS,
    about="The longest random delay of a restart, so that instances don't restart together.",
)
@seconds_option(
    "--start-period",
    (0, _DAY_SECONDS),
    default=None,
    about=f"How long the program may need to start. Default: {START_SECONDS:g} with --check, whose"
    f" first success ends it; otherwise {UNCHECKED_START_SECONDS:g}.",
)
@stop_option(_DAY_SECONDS)
@node_options
def exec(  # noqa: A001 - the name of the command
    *,
    program: tuple[str, ...],
    prefixes: tuple[str, ...],
    env_prefix: str,
    pass_token: bool,
    allow_empty: tuple[str, ...],
    name: str | None,
    group: str | None,
    no_rollouts: bool,
    once: bool,
    restart_delay: float,
    check: str | None,
    start_period: float | None,
    stop_timeout: float,
    nodes: Nodes,
) -> None:
    """Run a program with keys as environment variables, and restart it after a change.

    The key db.size becomes, say, APP_DB_SIZE. An invalid change, a lost permission or an outage
    leaves the program running. The program gets the signals of this command. When it ends, its exit
    code becomes that of this command. But if it fails while a rollout tries a change on it, it is
    started again with the stored keys.
    """
    show_warnings()
    child = Child(program, stop_timeout)
    restarts = Restarts(child)
    if start_period is None:
        start_period = START_SECONDS if check else UNCHECKED_START_SECONDS
    timings = Timings(start_period_seconds=start_period)
    timings = replace(timings, callback_seconds=timings.callback_seconds + stop_timeout)
    kind = program_name(program)
    rollouts = not (no_rollouts or once)
    inherited = os.environb if pass_token else without_credentials(os.environb)
    try:
        watcher = SettingsWatcher(
            nodes.client(),
            prefixes,
            identity=Identity(name, kind, kind, group, rollouts=rollouts, restarts=not once),
            parse=Environment(env_prefix, program, inherited).build,
            apply=restarts.apply,
            healthy=None if check is None else health_check(check, child, timings),
            settle=lambda: restart_pauses(restart_delay),
            allow_empty=allow_empty,
            model=("kvorum exec", env_prefix),
            timings=timings,
        )
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    first = watcher.start(follow=not once)
    crash = "the program can't be started"
    with child:
        try:
            code = restarts.run(first, watcher)
            crash = crash_of_code(code)
        finally:
            watcher.close("" if child.was_told_to_end else crash)
    leave(code)


def program_name(arguments: tuple[str, ...]) -> str:
    """Derive an application name from a command line: the script or module that it runs (such as
    ``app.py`` in ``python app.py``), or else the executable. Other arguments are ignored, because
    they can differ between instances or contain secrets.
    """
    program = PurePath(arguments[0]).name
    for before, argument in pairwise(("", *arguments)):
        is_script = argument.endswith(_SCRIPTS) and not {" ", "=", ":"}.intersection(argument)
        if is_script or (before == "-m" and program.startswith("python")):
            return PurePath(argument).name
    return program


def restart_pauses(delay_seconds: float) -> list[float]:
    """Return the pauses before a restart: a random delay, and waits for the end of a burst."""
    delay = random.uniform(0, delay_seconds)  # noqa: S311 - no secret
    return [QUIET_SECONDS + delay, *[QUIET_SECONDS] * QUIET_WAITS_MAX]
