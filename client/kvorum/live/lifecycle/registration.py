"""Turns a process into an instance: :func:`kvorum.register`."""

import os
from dataclasses import replace

from kvorum.live.lifecycle import hosts, process, sigterm, uwsgi


def register(*, handle_sigterm: bool = True) -> None:
    """Register this process as an instance of your application, so that rollouts can use it.

    A registered process runs its health checks and can be picked as a canary. It's expected to keep
    running: an exit counts as a crash, even with code 0, unless it's caused by SIGTERM, Ctrl-C, or
    a process pool, or you call :meth:`Settings.close` first.

    Call this from the main thread of a long-running service, after installing your own SIGTERM
    handler. Don't call it in a module that commands or tests import. Registration covers all of the
    process's settings, including ones created later, but forked children don't inherit it. The
    Gunicorn, ASGI, and Celery integrations register for you.

    :param handle_sigterm: pass False to leave SIGTERM alone. Your own handler must then close the
        settings, or the shutdown is reported as a crash.
    """
    role = process.current.role
    is_child = hosts.is_multiprocessing_child()
    if is_child:
        from multiprocessing.util import Finalize  # noqa: PLC0415 - importing adds an exit hook

        # Forked multiprocessing children skip atexit hooks, but they do run finalizers.
        Finalize(None, process.report_exit, exitpriority=0)
        # A pool sends a single SIGTERM and then waits without a timeout.
        if handle_sigterm and os.name == "posix" and hosts.is_called_by_pool():
            sigterm.resend_if_missed()
    uwsgi.warn_without_graceful_shutdown()
    process.set_role(
        replace(
            role,
            is_registered=True,
            is_worker=role.is_worker or is_child or uwsgi.is_worker(),
            may_exit=role.may_exit or hosts.is_called_by_pool(),
            handle_sigterm=handle_sigterm,
        )
    )
