"""The timeouts and intervals that an application can tune."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Timings:
    """Timeouts and intervals for live settings, in seconds.

    :ivar start_seconds: how long to wait for the cluster at startup before using the disk cache.
    :ivar start_without_cache_seconds: the startup timeout when there's no disk cache.
    :ivar cache_delay_seconds: how long to wait before caching a change on disk, so that a burst of
        changes takes one write.
    :ivar report_seconds: the interval between status reports. The cluster considers a process lost
        after 30 seconds without one.
    :ivar shutdown_seconds: the timeout for the final report at shutdown.
    :ivar backoff_seconds: the initial reconnection backoff. It doubles after each failure, up to
        five times this value, and the actual delay is a random fraction of it.
    :ivar check_seconds: the interval between health checks. A check that hangs for 15 intervals
        makes the process unhealthy.
    :ivar start_period_seconds: how long to ignore failed health checks after startup and after each
        change. The first successful check ends this period.
    :ivar canary_seconds: how long a canary can go without reaching the cluster before it falls back
        to the stored settings.
    :ivar callback_seconds: how long the callbacks for one change can run before the process is
        considered unhealthy.
    """

    start_seconds: float = 4.0
    start_without_cache_seconds: float = 15.0
    cache_delay_seconds: float = 1.0
    report_seconds: float = 10.0
    shutdown_seconds: float = 2.0
    backoff_seconds: float = 1.0
    check_seconds: float = 2.0
    start_period_seconds: float = 0.0
    canary_seconds: float = 30.0
    callback_seconds: float = 60.0
