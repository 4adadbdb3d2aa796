"""Redis health monitor, which also clears the cache after a history purge.

Reads don't depend on the monitor.
"""

import logging
import socket
import threading
from time import monotonic

import redis

from service.features.redis_cache.entries import Entries
from service.ipc.report import CacheReport

log = logging.getLogger(__name__)

INTERVAL_SECONDS = 2.0
SLOW_CHECKS_MAX = 3
"""How many consecutive slow responses mark Redis as failing.

A single slow response could just mean that this process stalled.
"""
PROBE = b""
"""The key used for probes. Clients can't use the empty key, so it never collides."""


class Monitor:
    """Periodic Redis health check.

    :param timeout_ms: how long a request waits for Redis.
    :ivar report: the latest result, or None before the first check.
    :ivar purge: an identifier for the latest purge, if any. Changing it clears the cache.
    """

    def __init__(self, url: str, cluster_id: str, timeout_ms: int) -> None:
        self.report: CacheReport | None = None
        self.purge: object = None
        self._entries = Entries(url, cluster_id)
        self._timeout_ms = timeout_ms
        self._handled_purge: object = None
        self._slow_checks = 0

    def run(self, stopping: threading.Event) -> None:
        """Run checks until ``stopping`` is set. This blocks, so call it in a thread."""
        while not stopping.is_set():
            self.check()
            stopping.wait(INTERVAL_SECONDS)
        self._entries.close()

    def check(self) -> None:
        """Clear the cache if there's been a purge, probe Redis, and log status changes."""
        try:
            self._entries.check_standalone()
            if (purge := self.purge) != self._handled_purge:
                self._entries.remove_all()
                self._handled_purge = purge
            report = self._probe()
        except Exception as error:  # noqa: BLE001 - keep monitoring after any error
            if not isinstance(error, redis.ResponseError):
                self._handled_purge = None  # Redis may restart with a dump from before the purge
            state = "not found" if self._was_never_found(error) else "failing"
            report = CacheReport(state, self._entries.explain(error))
        if report == self.report:
            return
        self.report = report
        if report.state == "working":
            log.info("Redis cache connected")
        elif report.state == "not found":
            log.info("running without the optional Redis cache, which wasn't found")
        else:
            log.warning("Redis cache unavailable: %s", report.cause)

    def _probe(self) -> CacheReport:
        self._entries.store(PROBE, None, 0, 1)
        started_at = monotonic()
        self._entries.confirmed_ms(PROBE, None)
        is_slow = (monotonic() - started_at) * 1000 > self._timeout_ms
        self._entries.remove(PROBE)
        self._slow_checks = self._slow_checks + 1 if is_slow else 0
        if self._slow_checks < SLOW_CHECKS_MAX:
            return CacheReport("working", "")
        cause = f"Redis takes more than {self._timeout_ms} ms to respond (KVORUM_CACHE_TIMEOUT_MS)"
        return CacheReport("failing", cause)

    def _was_never_found(self, error: Exception) -> bool:
        """Return whether the Redis hostname or Unix socket has been missing ever since startup.

        This is expected with Docker Compose, which sets the URL even if Redis isn't enabled.
        """
        never_found = self.report is None or self.report.state == "not found"
        return never_found and isinstance(error.__context__, socket.gaierror | FileNotFoundError)
