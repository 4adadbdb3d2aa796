"""Ends child processes when their parent process ends, even if the parent is killed with SIGKILL.
This works only on Linux.
"""

import ctypes
import os
import signal

_PR_SET_PDEATHSIG = 1
_libc = ctypes.CDLL(None, use_errno=True)


def die_with_parent(parent: int) -> None:
    """Ask the kernel to kill this process when its parent ends. Call this function immediately
    after a fork.

    The setting survives an exec, but child processes do not inherit it. If the parent has already
    ended before this call, this process kills itself.

    :param parent: the process id of the parent, read before the fork.
    :raises OSError: when the kernel refuses.
    """
    if _libc.prctl(_PR_SET_PDEATHSIG, int(signal.SIGKILL), 0, 0, 0) != 0:
        code = ctypes.get_errno()
        raise OSError(code, f"prctl(PR_SET_PDEATHSIG): {os.strerror(code)}")
    if os.getppid() != parent:
        os.kill(os.getpid(), signal.SIGKILL)
