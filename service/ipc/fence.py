"""A memory fence, which Python doesn't provide. See docs/design/processes.md for its uses."""

import ctypes
import os

_REORDERS = os.uname().machine != "x86_64"

# gevent replaces Python's locks with objects that use no atomic instructions, so the semaphore
# comes from the C library. Unlike CDLL, PyDLL keeps the interpreter lock during a call.
_libc = ctypes.PyDLL(None)
_semaphore = ctypes.byref((ctypes.c_long * 4)())  # a sem_t
_libc.sem_init(_semaphore, 0, 0)


def fence() -> None:
    """Keep the CPU from reordering two memory reads, or two memory writes, across this call.

    x86-64 never reorders these. On arm64, ``sem_post`` is a store-release, so it takes effect after
    all earlier accesses, and ``sem_trywait`` is a load-acquire, so it takes effect before all later
    ones. The CPU also keeps a store-release ahead of a subsequent load-acquire, so the pair acts as
    a fence (Arm Architecture Reference Manual, section B2.3).
    """
    if _REORDERS:
        _libc.sem_post(_semaphore)
        _libc.sem_trywait(_semaphore)
