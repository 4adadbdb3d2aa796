"""Garbage collector and heap tuning for long-lived processes.

By default, Python collects after a net 700 container allocations, which happens constantly in a
worker with dozens of concurrent requests. In our PUT benchmarks, this took 20% of a worker's time
and doubled the latency of 1% of requests. Requests don't create reference cycles, so it's safe to
collect much less often.
"""

import ctypes
import gc

GC_THRESHOLD = 50_000
"""Net container allocations that trigger a young-generation collection (about 5 MB)."""

_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)  # only glibc has it


def return_free_memory() -> None:
    """Release free heap memory to the OS, so that the process doesn't stay at its peak size."""
    if _trim is not None:
        _trim(0)


def raise_gc_threshold() -> None:
    """Collect less often. Call this before large imports, which allocate many objects."""
    gc.set_threshold(GC_THRESHOLD)


def tune_gc() -> None:
    """Freeze existing objects and raise the collection threshold. Call this after all imports.

    Imports leave only a few hundred unreachable objects, so collecting first isn't worth the delay.
    """
    gc.freeze()
    raise_gc_threshold()
