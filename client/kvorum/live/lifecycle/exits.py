"""Classification of process exits. An exit counts as a crash unless it's known to be graceful."""

import signal
from dataclasses import dataclass

_SIGNAL_CODES = frozenset({128 + signal.SIGINT, 128 + signal.SIGTERM})


@dataclass(frozen=True)
class ExitReason:
    """Why a process exited, as sent in its final status report.

    :ivar crash: a description of the crash that's free of secrets, or an empty string for a
        graceful shutdown.
    :ivar is_stopped: whether a signal triggered the shutdown.
    :ivar is_unexplained: whether the exit counts as a crash only because its cause is unknown.
    :ivar is_worker_timeout: whether a server killed this worker for taking too long. Anyone can
        cause that with an idle connection, so it only counts as a crash in a canary.
    """

    crash: str = ""
    is_stopped: bool = False
    is_unexplained: bool = False
    is_worker_timeout: bool = False


FINISHED = ExitReason()
STOPPED = ExitReason(is_stopped=True)
UNEXPLAINED = ExitReason("it exited for an unknown reason", is_unexplained=True)


def classify_exit_code(code: object) -> ExitReason:
    """Classify a ``sys.exit`` argument, omitting any message because it may contain secrets."""
    # As in sys.exit(), None means 0 and any other non-integer means 1.
    number = code if isinstance(code, int) else int(code is not None)
    if number in _SIGNAL_CODES:
        return STOPPED
    return ExitReason(f"exit code {number:d}") if number else FINISHED


def classify_exception(error: BaseException | None) -> ExitReason:
    """Classify the exception that's terminating the process. None means a normal exit."""
    cause = error
    while cause is not None:
        if isinstance(cause, KeyboardInterrupt):  # click, for example, turns it into exit code 1
            return STOPPED
        cause = cause.__context__
    if isinstance(error, SystemExit):
        return classify_exit_code(error.code)
    return FINISHED if error is None else ExitReason(f"uncaught {type(error).__name__}")
