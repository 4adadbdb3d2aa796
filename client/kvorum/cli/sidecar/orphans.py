"""Collects orphans when the sidecar is the first process of a container."""

import os
import signal
import subprocess
import sys
from contextlib import suppress

from kvorum.cli.console import INHERITED_UMASK

_FORWARDED = signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1


def act_as_init_if_first() -> None:
    """As process 1, run the same command line as a child, and never return.

    The parent passes signals on, collects ended processes, and exits as the child does. If the
    sidecar collected them itself, it could take an exit code away from one of its commands.
    """
    if os.getpid() != 1:
        return
    sidecar = subprocess.Popen([sys.executable, *sys.orig_argv[1:]], umask=INHERITED_UMASK)

    def forward(number: int, _frame: object) -> None:
        with suppress(ProcessLookupError):
            os.kill(sidecar.pid, number)

    for number in _FORWARDED:
        signal.signal(number, forward)
    while True:
        ended, status = os.wait()
        if ended == sidecar.pid:
            code = os.waitstatus_to_exitcode(status)
            sys.exit(code if code >= 0 else 128 - code)
