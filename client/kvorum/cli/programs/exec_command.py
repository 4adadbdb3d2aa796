"""``kvorum exec``: runs a program with keys as its variables, and restarts it after changes."""

import os
import random
import socket
import threading
from functools import partial
from pathlib import PurePath
from queue import SimpleQueue

import click

from kvorum import Client, Timings
from kvorum.cli.commands import Command
from kvorum.cli.console import leave, node_options, say, show_warnings
from kvorum.cli.programs.child import Child, seconds_option, stop_option
from kvorum.cli.programs.environment import Environment
from kvorum.live.errors import Invalid
from kvorum.live.follower import Follower
from kvorum.live.health import FAILURES_MIN
from kvorum.live.reports import NAME_BYTES_MAX, shortened

QUIET_SECONDS = 1.0
"""A burst of changes is over when no key has changed for this time."""
QUIET_WAITS_MAX = 10
"""Keys that never stop changing still reach the program after this many waits."""
_DAY_SECONDS = 86_400

Variables = dict[bytes, bytes]


class Restarts:
    """Carries changes from the follower's thread to the main thread, which owns the program."""

    def __init__(self, child: Child) -> None:
        self._child = child
        self._wanted: SimpleQueue[tuple[Variables, threading.Event]] = SimpleQueue()

    def apply(self, _old: Variables, new: Variables) -> None:
        """Return when the program runs with the new variables, so that no report is too early. If
        the program ends instead, this never returns.
        """
        done = threading.Event()
        self._wanted.put((new, done))
        self._child.wake()
        done.wait()

    def run(self, first: Variables, follower: Follower[Variables]) -> int:
        """Run the program until it ends without a restart. Return its exit code."""
        child = self._child
        child.start(first)
        while True:
            child.wait(until=lambda: not (self._wanted.empty() or child.was_told_to_end))
            if child.code is not None and not self._outlives_trial(follower):
                return child.stop()
            variables, done = self._wanted.get()
            is_trial = follower.source == "trial"
            what = f"rollout {follower.rollout}" if is_trial else f"revision {follower.index}"
            say(f"kvorum: restarting the program with {what}")
            code = child.stop()
            if child.was_told_to_end:
                return code
            child.start(variables)
            done.set()

    def _outlives_trial(self, follower: Follower[Variables]) -> bool:
        """Reject a candidate on which the program has ended. Return True if a restart waits."""
        child = self._child
        if child.was_told_to_end or not (rollout := follower.rollout):
            return False
        if self._wanted.empty():
            problem = Invalid("", f"the program exited with code {child.code}")
            say(f"kvorum: rollout {rollout} was rejected: {problem}")
            follower.reject_trial(problem)
        child.stop()
        child.idle(until=lambda: not (self._wanted.empty() and follower.rollout))
        return not (self._wanted.empty() or child.was_told_to_end)


@click.command(
    "exec",
    cls=Command,
    examples=[
        "--prefix shop/prod/ --env-prefix APP_ -- node server.js",
        "--prefix shop/base/ --prefix shop/prod/ --name worker-1 -- ./worker",
    ],
)
@click.argument("program", nargs=-1, required=True, metavar="-- PROGRAM [ARGUMENT]...")
@click.option(
    "--prefix",
    "prefixes",
    metavar="PREFIX",
    multiple=True,
    required=True,
    help="Pass the keys below this prefix. If you give several, later ones win.",
)
@click.option(
    "--env-prefix",
    metavar="TEXT",
    default="",
    help="Begin all names with this. Without it, a client that can write the keys can run code.",
)
@click.option(
    "--allow-empty", metavar="PREFIX", multiple=True, help="This --prefix may have no keys."
)
@click.option("--name", help='The name in "kvorum clients". Default: PROGRAM@HOST.')
@seconds_option(
    "--restart-delay",
    (0, _DAY_SECONDS),
    default=5,
    about="The longest random delay of a restart, so that instances don't restart together.",
)
@click.option(
    "--check",
    metavar="COMMAND",
    help="A shell command that exits with 0 while the program is healthy. Rollouts depend on it.",
)
@seconds_option(
    "--start-period",
    (0, _DAY_SECONDS),
    default=30,
    about="How long --check may fail after each start, until its first success.",
)
@stop_option(_DAY_SECONDS)
@node_options
def exec(  # noqa: A001 - the name of the command
    *,
    program: tuple[str, ...],
    prefixes: tuple[str, ...],
    env_prefix: str,
    allow_empty: tuple[str, ...],
    name: str | None,
    restart_delay: float,
    check: str | None,
    start_period: float,
    stop_timeout: float,
    address: str | None,
    token: str | None,
) -> None:
    """Run a program with keys as environment variables, and restart it after a change.

    The key db-pool.size becomes DB_POOL_SIZE. An invalid change, a lost permission or an outage
    leaves the program running. The program gets the signals of this command. When it ends, its exit
    code becomes that of this command. But if it ends while a rollout tries a change on it, it is
    started again with the stored keys.
    """
    if check is not None and not check.strip():
        raise click.UsageError("--check is empty; give a command, or leave the option out")
    show_warnings()
    child = Child(program, stop_timeout)
    restarts = Restarts(child)
    timings = Timings(start_period_seconds=start_period)
    own_name = shortened(f"{PurePath(program[0]).name}@{socket.gethostname()}", NAME_BYTES_MAX)
    try:
        follower = Follower(
            Client(address, token),
            prefixes,
            name=name or own_name,
            parse=Environment(env_prefix, program, os.environb).build,
            apply=restarts.apply,
            healthy=partial(_check, child, check, timings) if check else None,
            settle=lambda: _pauses(restart_delay),
            allow_empty=allow_empty,
            model=("kvorum exec", env_prefix),
            timings=timings,
        )
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    first, code = follower.start(), None
    with child:
        try:
            code = restarts.run(first, follower)
        finally:
            follower.close(goodbye=code == 0 or child.was_told_to_end)
    leave(code)


def _check(child: Child, command: str, timings: Timings) -> None:
    """Run the health check. It may take as long as a function may before it counts as unhealthy."""
    try:
        code = child.run_beside(command, FAILURES_MIN * timings.check_seconds)
    except OSError as error:
        raise Invalid("", f"the health check can't be started: {error.strerror}") from error
    if code != 0:
        outcome = "hangs" if code is None else f"exited with code {code}"
        raise Invalid("", f"the health check {outcome}")


def _pauses(delay_seconds: float) -> list[float]:
    delay = random.uniform(0, delay_seconds)  # noqa: S311 - no secret
    return [QUIET_SECONDS + delay, *[QUIET_SECONDS] * QUIET_WAITS_MAX]
