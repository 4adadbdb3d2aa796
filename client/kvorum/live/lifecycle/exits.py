"""Detects whether the process ends normally or crashes. ``atexit`` alone is not enough, because it
does not get the exit code, and does not run for ``os._exit``.
"""

import atexit
import gc
import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress

from kvorum.live.lifecycle import servers

NORMAL_CODES = frozenset({0, 128 + signal.SIGINT, 128 + signal.SIGTERM})
"""The exit codes of a success, of Ctrl-C and of SIGTERM."""


def crash_of_code(code: object) -> str:
    """Describe the argument of ``sys.exit``, as in "exit code 1"; empty for a normal exit. A
    message in the argument is left out, because it may contain a secret.
    """
    number = code if isinstance(code, int) else int(code is not None)
    return "" if number in NORMAL_CODES or servers.is_recycled(number) else f"exit code {number:d}"


def crash_of(error: BaseException | None) -> str:
    """Describe the crash that ``error`` stands for, as in "uncaught KeyError". Return an empty
    string for a normal exit, such as no error, exit code 0 or Ctrl-C.
    """
    cause = error
    while cause is not None:
        if isinstance(cause, KeyboardInterrupt):  # click, for example, turns it into exit code 1
            return ""
        cause = cause.__context__
    if isinstance(error, SystemExit):
        return crash_of_code(error.code)
    return f"uncaught {type(error).__name__}" if isinstance(error, Exception) else ""


def observe(end: Callable[[str], None]) -> None:
    """Arrange for ``end`` to be called when this process or a fork of it exits. Its argument
    describes the crash, and is empty for a normal exit.
    """
    exit_at_once = os._exit
    crashes: list[str] = []

    def _exit(status: int) -> None:
        try:
            end(crash_of_code(status))
        finally:
            exit_at_once(status)

    def at_exit() -> None:
        caller = sys._getframe().f_back  # noqa: SLF001 - documented
        if caller and servers.place(caller)[0].startswith("multiprocessing."):
            return  # os._exit follows, with the code
        uncaught = None if hasattr(sys, "ps1") else getattr(sys, "last_value", None)
        end(crashes[-1] if crashes else crash_of(uncaught))

    _exit.__module__, _exit.__qualname__ = "os", "_exit"  # so that pickle finds it
    os._exit = _exit  # type: ignore[assignment]  # it never returns
    atexit.register(at_exit)
    with suppress(ImportError, AttributeError):  # only CPython with ctypes can do this
        _observe_system_exit(lambda error: crashes.append(crash_of(error)))


def _observe_system_exit(note: Callable[[SystemExit], None]) -> None:
    """Arrange for ``note`` to be called with the ``SystemExit`` that ends the program. Python has
    no hook for it. A wrapper of ``sys.exit`` would miss ``raise SystemExit``, and could not tell
    whether the program catches it.

    The interpreter reads the attribute ``code`` after the last frame has ended. So the attribute
    becomes a property with the same value, which notices a read without a caller.
    """
    import ctypes  # noqa: PLC0415 - some builds of Python lack it

    clear_cache = ctypes.pythonapi.PyType_Modified
    plain = vars(SystemExit)["code"]

    def read(error: SystemExit) -> object:
        if sys._getframe().f_back is None:  # noqa: SLF001 - documented
            note(error)
        return plain.__get__(error)

    attributes = gc.get_referents(vars(SystemExit))[0]  # the dict behind the read-only view
    attributes["code"] = property(read, plain.__set__, plain.__delete__)
    clear_cache(ctypes.py_object(SystemExit))
