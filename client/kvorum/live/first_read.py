"""Reads a starting process's keys in background threads, so that a slow node can't stall it."""

import logging
import time
from collections.abc import Iterator
from contextlib import suppress
from queue import Empty, Queue

from kvorum.errors import ClientError, Unreachable
from kvorum.live.prefixes import Snapshot
from kvorum.live.remote import Remote
from kvorum.transport.credentials import TokenFile
from kvorum.transport.jitter import jitter
from kvorum.transport.threads import in_background

_NEXT_NODE_SECONDS = 0.5
"""How long to wait for one node at startup before also querying the next."""
_LEADER_SEARCH_SECONDS = 1.5
"""How long to look for a node that has a leader, once another has responded without one."""

log = logging.getLogger("kvorum")


class FirstRead:
    """The requests of one startup, which share a deadline.

    :param cached: the disk cache's snapshot. Anything older is ignored.
    """

    def __init__(self, remote: Remote, cached: Snapshot | None, timeout_seconds: float) -> None:
        self._remote = remote
        self._cached = cached
        self._timeout_seconds = timeout_seconds
        self._deadline = time.monotonic() + timeout_seconds
        self._stale_by_url: dict[str, Snapshot] = {}

    def newest(self) -> tuple[str, Snapshot]:
        """Return the URL and snapshot from a node that isn't behind the disk cache.

        Transient failures are retried until the startup deadline.
        """
        credentials = self._remote.node.credentials
        while True:
            awaits_token = isinstance(credentials, TokenFile) and not credentials.current().secret
            response, failures = self._read_from_any_node()
            if response is not None:
                return response
            is_retryable = any(failure.status in {429, 500, 502, 503, 504} for failure in failures)
            is_retryable |= awaits_token
            if not is_retryable or _seconds_until(self._deadline) < _NEXT_NODE_SECONDS:
                error = max(failures, key=lambda each: (each.status == 403, each.status))
                error.args = ("; ".join(map(str, failures)),)
                raise error from None
            time.sleep(jitter(0.1, _NEXT_NODE_SECONDS))

    def earlier(self, url: str, newest: Snapshot) -> Iterator[Snapshot]:
        """Yield the revisions in a node's history, newest first, until the deadline.

        The caller validates them in its own thread. That thread may be importing the application,
        so any other thread could block on the import lock.
        """
        past_snapshots = self._remote.earlier(url, newest)
        snapshots: Queue[Snapshot | None] = Queue()

        def fetch() -> None:
            try:
                snapshots.put(next(past_snapshots, None))
            except ClientError:  # for example, the history does not reach further back
                snapshots.put(None)

        with suppress(Empty):
            while seconds := _seconds_until(self._deadline):
                in_background("kvorum-start", fetch)
                snapshot = snapshots.get(timeout=seconds)
                if snapshot is None or snapshot.is_behind(self._cached):
                    break
                yield snapshot

    def _read_from_any_node(self) -> tuple[tuple[str, Snapshot] | None, list[ClientError]]:
        """Return the first response that a leader confirmed, or else the newest stale one."""
        urls = self._remote.node.urls
        untried_urls = list(urls)
        failures: dict[str, ClientError] = {}
        responses: Queue[tuple[str, Snapshot | ClientError]] = Queue()

        def read(url: str) -> None:
            try:
                responses.put((url, self._remote.read_from(url)))
            except ClientError as error:
                responses.put((url, self._as_outage_unless_denied(url, error)))

        stale = self._stale_by_url
        deadline = self._deadline
        while len(failures) + len(stale) < len(urls) and (seconds := _seconds_until(deadline)):
            if untried_urls:
                seconds = min(seconds / len(untried_urls), _NEXT_NODE_SECONDS)
                in_background("kvorum-start", read, untried_urls.pop(0))
            with suppress(Empty):
                url, response = responses.get(timeout=seconds)
                if isinstance(response, ClientError):
                    failures[url] = response
                elif response.is_behind(self._cached):
                    failures[url] = ClientError(f"{url} returned data older than the disk cache")
                elif response.is_stale:
                    if not stale:
                        deadline = self._start_leader_search()
                    stale[url] = response
                else:
                    self._prefer(url)
                    return (url, response), []
        # A node that's cut off may not know that the token was revoked.
        is_denied = any(failure.status == 403 for failure in failures.values())
        if not is_denied and (newest_stale := self._choose_stale()) is not None:
            return newest_stale, []
        timeout_message = f"did not respond within {self._timeout_seconds:g}s"
        return None, [
            failures.get(url) or Unreachable(f"{url} {timeout_message}")
            for url in urls
            if url not in stale
        ]

    def _as_outage_unless_denied(self, url: str, error: ClientError) -> ClientError:
        """Drop the status from a 403 that doesn't come from the cluster that filled the cache."""
        cached = self._cached
        if cached and error.status == 403 and not self._remote.is_denied_by(url, cached.cluster):
            return ClientError(str(error))
        return error

    def _start_leader_search(self) -> float:
        """Return the time at which to stop waiting for a confirmed response.

        This extends the startup deadline by the same amount, so that the wait doesn't use up the
        time for searching the history.
        """
        seconds = min(_LEADER_SEARCH_SECONDS, _seconds_until(self._deadline))
        self._deadline += seconds
        return time.monotonic() + seconds

    def _choose_stale(self) -> tuple[str, Snapshot] | None:
        """Return the first stale response that isn't behind another from the same cluster."""
        for url, snapshot in self._stale_by_url.items():
            if not any(snapshot.is_behind(other) for other in self._stale_by_url.values()):
                # The cluster may still have a leader, since the other nodes could just be slow.
                log.warning(
                    "loaded settings for %s from %s, which couldn't confirm that they're current",
                    self._remote.prefixes,
                    url,
                )
                self._prefer(url)
                return url, snapshot
        return None

    def _prefer(self, url: str) -> None:
        """Make later requests start with the node at ``url``."""
        urls = self._remote.node.urls
        for skipped_url in urls[: urls.index(url)]:
            self._remote.node.avoid(skipped_url)


def _seconds_until(deadline: float) -> float:
    return max(0.0, deadline - time.monotonic())
