"""Collects orphans when the sidecar is the first process of a container."""

import os
import signal
from contextlib import suppress

_FORWARDED = signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1


def leave_init_behind() -> None:
    """As process 1, fork, and return only in the child. Call this before any thread starts.

    The parent passes signals on, collects ended processes, and exits as the child does. If the
    sidecar collected them itself, it could take an exit code away from one of its commands.
    """
    if os.getpid() != 1 or not (sidecar := os.fork()):
        return

    def forward(number: int, _frame: object) -> None:
        with suppress(ProcessLookupError):
            os.kill(sidecar, number)

    for number in _FORWARDED:
        signal.signal(number, forward)
    while True:
        ended, status = os.wait()
        if ended == sidecar:
            code = os.waitstatus_to_exitcode(status)
            os._exit(code if code >= 0 else 128 - code)
