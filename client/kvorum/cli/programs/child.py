"""Child process supervision for ``kvorum exec`` and ``kvorum lock``.

Signals, terminal control, and the exit code are passed through so that the child behaves as if it
were started directly. It runs in its own process group, so stopping it also stops its descendants.
"""

import errno
import os
import select
import signal
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from queue import Empty, SimpleQueue
from typing import Any, Self

import click

from kvorum.cli.console import INHERITED_UMASK, print_message, printable
from kvorum.cli.durations import Seconds
from kvorum.errors import KvorumError

_GROUP_SIGNALS = ("SIGINT", "SIGQUIT", "SIGTSTP", "SIGCONT", "SIGWINCH")
"""Signals forwarded to the whole process group, as a terminal would send them."""
_CHILD_SIGNALS = ("SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2", "SIGALRM")
_INTERRUPTS = ("SIGINT", "SIGQUIT")
"""Signals that usually, but not always, cause an exit. A JVM only dumps threads on SIGQUIT."""
_INTERRUPT_SECONDS_MIN = 1.0
_WATCHDOG_SCRIPT = (
    'while read -r line; do group=$line; done; [ -z "$group" ] || kill -s KILL -- "-$group"'
)
"""Watchdog script that kills the child's process group if this process dies.

It reads process group IDs from a pipe and kills the last one on EOF.
"""
_IGNORED_BY_PYTHON = (signal.SIGPIPE, signal.SIGXFSZ)
_PR_SET_CHILD_SUBREAPER = 36
_POLL_SECONDS = 0.1

_Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]


class SpawnFailed(KvorumError):
    """The command failed to start.

    As in a shell, the exit code is 127 if it wasn't found and 126 otherwise.
    """

    def __init__(self, program: str, error: OSError) -> None:
        super().__init__(f"the command {printable(program)} can't be started: {error.strerror}")
        self.exit_code = 127 if isinstance(error, FileNotFoundError) else 126


def seconds_option(
    name: str, limits: tuple[float, float], *, default: float | None, help_text: str
) -> _Decorator:
    """Build a duration option. Its value, ``default``, and inclusive ``limits`` are in seconds."""
    return click.option(
        name,
        type=Seconds(*limits),
        default=None if default is None else f"{default:g}s",
        show_default=True,
        help=help_text,
    )


def stop_option(seconds_max: float) -> _Decorator:
    """Build the ``--stop-timeout`` option."""
    help_text = "Grace period between SIGTERM and SIGKILL when stopping the process."
    return seconds_option("--stop-timeout", (0, seconds_max), default=10, help_text=help_text)


class Child:
    """A restartable child process.

    Use it as a context manager on the main thread. While active, it forwards signals to the child
    and reaps all subprocesses.

    :ivar code: the latest exit code (128+N if killed by signal N), or None while running.
    :ivar environ: the environment that the child was last started with.
    """

    def __init__(self, arguments: Sequence[str], stop_seconds: float) -> None:
        self.code: int | None = None
        self._arguments = arguments
        self._stop_seconds = stop_seconds
        self._pid = 0
        self.environ: Mapping[bytes, bytes] = {}
        self._is_stopping = False
        self._interrupted_until = self._exited_at = float("-inf")
        self._requested_exit_codes: set[int] = set()
        self._pending_signals: deque[int] = deque()
        self._watchdog: subprocess.Popen[bytes] | None = None
        self._terminal: int | None = None
        self._check_queues: dict[int, SimpleQueue[int]] = {}
        self._checks_lock = threading.Lock()
        self._exit_stack = ExitStack()
        # The pipe is never closed, because other threads may call wake at any time.
        self._wakeup_read_fd, self._wakeup_write_fd = os.pipe()
        os.set_blocking(self._wakeup_write_fd, False)

    def __enter__(self) -> Self:
        os.umask(INHERITED_UMASK)
        _become_subreaper()
        with suppress(OSError):
            self._terminal = os.open("/dev/tty", os.O_RDWR)
            self._exit_stack.callback(os.close, self._terminal)
        # These signal functions return the previous setting, which the exit stack restores.
        self._exit_stack.callback(signal.set_wakeup_fd, signal.set_wakeup_fd(self._wakeup_write_fd))
        for name in (*_GROUP_SIGNALS, *_CHILD_SIGNALS, "SIGCHLD"):
            signum = signal.Signals[name]
            # Leave ignored signals alone so that the child inherits them, as nohup expects.
            if name == "SIGCHLD" or signal.getsignal(signum) != signal.SIG_IGN:
                self._exit_stack.callback(
                    signal.signal, signum, signal.signal(signum, self._handle_signal)
                )
        if os.getpid() != 1:  # when PID 1 exits, the kernel kills everything else
            self._watchdog = self._exit_stack.enter_context(
                subprocess.Popen(
                    ["/bin/sh", "-c", _WATCHDOG_SCRIPT],
                    bufsize=0,
                    stdin=subprocess.PIPE,
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                    start_new_session=True,
                )
            )
        return self

    def __exit__(self, *_exception: object) -> None:
        with self._exit_stack:
            self.stop()
            with self._checks_lock:
                for pid in self._check_queues:
                    _send_signal(-pid, signal.SIGKILL)

    @property
    def stop_requested(self) -> bool:
        """Whether a user or supervisor has signaled the child to exit.

        An interrupt such as Ctrl-C stops counting if the child outlives it by ``--stop-timeout``.
        """
        timestamp = time.monotonic() if self.code is None else self._exited_at
        return self._is_stopping or timestamp < self._interrupted_until

    def start(self, environ: Mapping[bytes, bytes]) -> None:
        """Start the child.

        :raises SpawnFailed: if it can't be executed.
        """
        try:
            # Unlike fork, posix_spawn runs no Python in the child, so it's safe with threads.
            self._pid = os.posix_spawnp(
                self._arguments[0],
                list(self._arguments),
                environ,
                setpgroup=0,
                setsigdef=_IGNORED_BY_PYTHON,
            )
        except OSError as error:
            raise SpawnFailed(self._arguments[0], error) from error
        self.code = None
        self.environ = environ
        self._notify_watchdog(str(self._pid))

    def run_check(self, command: str, seconds: float) -> int | None:
        """Run a shell command in the child's environment, discarding its output.

        Don't call this from the main thread, which must stay free to reap the command.

        :returns: the exit code, or None on timeout.
        :raises OSError: if the child isn't running or the shell can't be started.
        """
        codes: SimpleQueue[int] = SimpleQueue()
        with self._checks_lock:  # it could exit before its PID is recorded
            if not self._pid:
                raise ProcessLookupError(errno.ESRCH, "the process is not running")
            pid = os.posix_spawn(
                "/bin/sh",
                ["sh", "-c", command],
                self.environ,
                file_actions=[(os.POSIX_SPAWN_OPEN, n, os.devnull, os.O_RDWR, 0) for n in range(3)],
                setpgroup=0,
                setsigdef=_IGNORED_BY_PYTHON,
            )
            self._check_queues[pid] = codes
        try:
            return codes.get(timeout=seconds)
        except Empty:
            return None
        finally:
            _send_signal(-pid, signal.SIGKILL)  # includes any background processes

    def wake(self) -> None:
        """Make :meth:`wait` recheck its condition. Thread-safe."""
        with suppress(BlockingIOError):
            os.write(self._wakeup_write_fd, b"\0")

    def wait(self, until: Callable[[], bool]) -> None:
        """Forward signals to the child until it exits or ``until()`` returns True."""
        while self.code is None:
            # Poll after an interrupt, since nothing wakes us when its grace period expires.
            seconds = _POLL_SECONDS if time.monotonic() < self._interrupted_until else None
            if until():
                return
            self._poll(seconds)

    def idle(self, until: Callable[[], bool]) -> None:
        """Wait, with no child running, for ``until()`` to return True or a shutdown signal."""
        while not (until() or self.stop_requested):
            self._poll(_POLL_SECONDS)

    def stop(self) -> int:
        """Stop the child, then the rest of its process group, and return its exit code.

        Send SIGTERM first, followed by SIGKILL after the stop timeout.
        """
        if self._pid:
            deadline = time.monotonic() + self._stop_seconds
            self._terminate(self._pid, lambda: self.code is None, deadline)
            # A negative PID addresses the process group, and signal 0 tests whether it still
            # exists.
            self._terminate(-self._pid, lambda: _send_signal(-self._pid, 0), deadline)
            if _send_signal(-self._pid, signal.SIGKILL):
                print_message(
                    f"kvorum: killing the process {self._stop_seconds:g} seconds after SIGTERM"
                )
            while self.code is None:
                _send_signal(self._pid, signal.SIGKILL)  # it may have left its group
                self._poll(_POLL_SECONDS)
            self._notify_watchdog("")
            self._move_terminal(self._pid, os.getpgrp())
            self._pid = 0
        return self.code or 0

    def _terminate(self, target: int, is_running: Callable[[], bool], deadline: float) -> None:
        if is_running():
            _send_signal(target, signal.SIGTERM)
            _send_signal(-self._pid, signal.SIGCONT)
        while is_running() and time.monotonic() < deadline:
            self._poll(_POLL_SECONDS)

    def _handle_signal(self, signum: int, _frame: object) -> None:
        name = signal.Signals(signum).name
        if name == "SIGTERM":
            self._is_stopping = True
        if name in _INTERRUPTS:
            seconds = max(self._stop_seconds, _INTERRUPT_SECONDS_MIN)
            self._interrupted_until = time.monotonic() + seconds
        if name in (*_INTERRUPTS, "SIGHUP"):
            self._requested_exit_codes.add(128 + signum)
        if signum != signal.SIGCHLD:
            self._pending_signals.append(signum)
        self.wake()

    def _poll(self, seconds: float | None) -> None:
        """Forward one pending signal or wait up to ``seconds``, then reap exited subprocesses."""
        if not self._pending_signals and select.select([self._wakeup_read_fd], [], [], seconds)[0]:
            os.read(self._wakeup_read_fd, 4096)
        elif self._pending_signals:
            signum = self._pending_signals.popleft()
            is_for_child_only = self.code is None and signal.Signals(signum).name in _CHILD_SIGNALS
            if self._pid:
                _send_signal(self._pid if is_for_child_only else -self._pid, signum)
        with suppress(ChildProcessError):
            while (reaped := os.waitpid(-1, os.WNOHANG | os.WUNTRACED))[0]:
                if reaped[0] == self._pid:
                    self._handle_wait_status(reaped[1])
                elif not os.WIFSTOPPED(reaped[1]):
                    with self._checks_lock:
                        if (codes := self._check_queues.pop(reaped[0], None)) is not None:
                            codes.put(_exit_code(reaped[1]))

    def _handle_wait_status(self, status: int) -> None:
        if os.WIFSTOPPED(status):
            self._handle_suspend(os.WSTOPSIG(status))
            return
        self.code, self._exited_at = _exit_code(status), time.monotonic()
        # While the child is in the foreground, Ctrl-C doesn't reach this process.
        had_terminal = self._move_terminal(self._pid, os.getpgrp())
        is_interrupted = had_terminal and self.code == 128 + signal.SIGINT
        # Dying from a forwarded signal is a requested stop. SIGHUP only counts in that case,
        # because it often means "reload".
        if is_interrupted or self.code in self._requested_exit_codes:
            self._is_stopping = True
        self._requested_exit_codes.clear()

    def _handle_suspend(self, signum: int) -> None:
        """Handle a suspended child the way a job control shell would.

        If the child needs the terminal and we own it, move the child to the foreground. Otherwise,
        suspend this process too. Either way, resume the child afterward. The terminal is only
        transferred on demand so that a pager in the same pipeline can keep it.
        """
        if signum == signal.SIGSTOP or self._terminal is None:
            return
        if signum == signal.SIGTSTP or not self._move_terminal(os.getpgrp(), self._pid):
            self._move_terminal(self._pid, os.getpgrp())
            handler = signal.signal(signal.SIGTSTP, signal.SIG_DFL)
            os.killpg(0, signal.SIGTSTP)
            # Give the signal time to arrive. It's discarded if our process group is orphaned.
            time.sleep(_POLL_SECONDS)
            signal.signal(signal.SIGTSTP, handler)
        self._pending_signals.append(signal.SIGCONT)

    def _move_terminal(self, owner: int, receiver: int) -> bool:
        """Transfer the terminal between process groups, or return False if ``owner`` lacks it."""
        with suppress(OSError):
            if self._terminal is not None and os.tcgetpgrp(self._terminal) == owner:
                mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
                try:
                    os.tcsetpgrp(self._terminal, receiver)
                finally:
                    signal.pthread_sigmask(signal.SIG_SETMASK, mask)
                return True
        return False

    def _notify_watchdog(self, group: str) -> None:
        if self._watchdog is not None and self._watchdog.stdin is not None:
            with suppress(BrokenPipeError):
                self._watchdog.stdin.write(f"{group}\n".encode())


def _exit_code(status: int) -> int:
    code = os.waitstatus_to_exitcode(status)
    return code if code >= 0 else 128 - code


def _send_signal(target: int, signum: int) -> bool:
    """Send a signal. Return False if no process can receive it."""
    try:
        os.kill(target, signum)
    except (ProcessLookupError, PermissionError):
        return False
    return True


def _become_subreaper() -> None:
    """Become a subreaper for the child's descendants.

    Many containers have no init process, so zombies would otherwise stay in the group forever.
    """
    if sys.platform == "linux":
        with suppress(ImportError, OSError, AttributeError):
            import ctypes  # noqa: PLC0415 - some builds of Python lack it

            ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1), 0, 0, 0)
