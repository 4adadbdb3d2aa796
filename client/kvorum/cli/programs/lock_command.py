"""``kvorum lock``: runs a program while it holds a lock."""

import os

import click

from kvorum.cli.commands import Command
from kvorum.cli.console import leave, node_options, say, writer
from kvorum.cli.programs.child import Child, show_log, stop_option
from kvorum.locks.claim import DELAY_SECONDS_MAX, TTL_SECONDS_MAX, TTL_SECONDS_MIN
from kvorum.operations.locks import TTL_SECONDS

_NOTICE_SECONDS = 1
"""The part of the lock delay in which this process can notice that its session has ended."""


@click.command(
    cls=Command,
    examples=[
        "jobs/.lock -- ./nightly-report.sh",
        "--timeout 0 db/migration -- alembic upgrade head",
    ],
)
@click.argument("key")
@click.argument("program", nargs=-1, required=True, metavar="-- PROGRAM [ARGUMENT]...")
@click.option(
    "--timeout",
    metavar="SECONDS",
    type=click.FloatRange(0),
    help="Give up after this time, with exit code 12; 0 tries once. Default: wait without a limit.",
)
@click.option(
    "--ttl",
    metavar="SECONDS",
    type=click.FloatRange(TTL_SECONDS_MIN, TTL_SECONDS_MAX),
    default=TTL_SECONDS,
    show_default=True,
    help="The lock is lost after this time without contact to the cluster.",
)
@stop_option(DELAY_SECONDS_MAX - _NOTICE_SECONDS)
@node_options
def lock(
    *,
    key: str,
    program: tuple[str, ...],
    timeout: float | None,
    ttl: float,
    stop_seconds: float,
    address: str | None,
    token: str | None,
) -> None:
    """Wait for the lock on KEY, run a program, and release the lock when the program has ended.

    The program gets the fencing token in KVORUM_LOCK_TOKEN. It also gets the signals of this
    command, and its exit code becomes that of this command. If the lock is lost, the program is
    stopped, and the exit code is 13. "consul lock jobs" uses the key jobs/.lock.
    """
    show_log()
    child = Child(program, stop_seconds)
    with writer(address, token) as client:
        try:
            wanted = client.lock(
                key,
                timeout=timeout,
                ttl=ttl,
                lock_delay=stop_seconds + _NOTICE_SECONDS,
                on_lost=lambda _error: child.wake(),
            )
        except ValueError as error:
            raise click.UsageError(str(error)) from error
        with wanted as held, child:
            held.check()
            child.start({**os.environb, b"KVORUM_LOCK_TOKEN": b"%d" % held.token})
            child.wait(until=held.lost.is_set)
            if child.code is None:
                say("kvorum: stopping the program, because the lock is lost")
            code = child.stop()
    leave(code)
