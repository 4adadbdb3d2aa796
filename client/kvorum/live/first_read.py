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

REVISIONS_MAX = 100
"""How many past revisions to search for valid settings."""
_NEXT_NODE_SECONDS = 0.5
"""How long to wait for one node at startup before also querying the next."""
_LEADER_SEARCH_SECONDS = 1.5
"""How long to look for a node that has a leader, once another has responded without one."""
_Responses = Queue[tuple[str, Snapshot | ClientError]]

log = logging.getLogger("kvorum")


class FirstRead:
    """The requests of one startup, which share a deadline.

    :param cached: the disk cache's snapshot. Anything older only counts if a leader confirms it.
    """

    def __init__(self, remote: Remote, cached: Snapshot | None, timeout_seconds: float) -> None:
        self._remote = remote
        self._cached = cached
        self._timeout_seconds = timeout_seconds
        self._deadline = time.monotonic() + timeout_seconds

    def newest(self) -> tuple[str, Snapshot]:
        """Return the URL and snapshot from a node that has a leader or isn't behind the cache.

        Transient failures are retried until the startup deadline.
        """
        failures: list[ClientError] = []
        while True:
            lacked_token = self._lacks_token()
            denials = [failure for failure in failures if failure.status == 403]
            response, failures = self._read_from_any_node()
            if response is not None:
                return response
            # A denial stands until the token arrives, even if the last attempt runs out of time.
            if denials and self._lacks_token():
                failures = denials
            is_retryable = any(failure.status in {429, 500, 502, 503, 504} for failure in failures)
            is_retryable |= lacked_token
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
        responses: _Responses = Queue()
        at = newest.revision - 1
        with suppress(Empty):
            for _ in range(REVISIONS_MAX):
                if at < 1 or not (seconds := _seconds_until(self._deadline)):
                    return
                in_background("kvorum-start", self._read, responses, url, at)
                _, snapshot = responses.get(timeout=seconds)
                if isinstance(snapshot, ClientError) or snapshot.is_behind(self._cached):
                    return  # an error usually means that the history ends here
                at = snapshot.revision - 1
                yield snapshot

    def _lacks_token(self) -> bool:
        credentials = self._remote.node.credentials
        return isinstance(credentials, TokenFile) and not credentials.current().secret

    def _read(self, responses: _Responses, url: str, at: int | None = None) -> None:
        try:
            responses.put((url, self._remote.read_from(url, at)))
        except ClientError as error:
            # A 403 is only a denial if it comes from the cluster that filled the cache.
            cached = self._cached if error.status == 403 else None
            is_outage = cached and not self._remote.is_denied_by(url, cached.cluster)
            responses.put((url, ClientError(str(error)) if is_outage else error))

    def _read_from_any_node(self) -> tuple[tuple[str, Snapshot] | None, list[ClientError]]:
        """Return the first response that a leader confirmed, or else the newest stale one."""
        urls = self._remote.node.urls
        untried_urls = list(urls)
        failures: dict[str, ClientError] = {}
        responses: _Responses = Queue()
        stale: dict[str, Snapshot] = {}
        deadline = self._deadline
        while len(failures) + len(stale) < len(urls) and (seconds := _seconds_until(deadline)):
            if untried_urls:
                seconds = min(seconds / len(untried_urls), _NEXT_NODE_SECONDS)
                in_background("kvorum-start", self._read, responses, untried_urls.pop(0))
            with suppress(Empty):
                url, response = responses.get(timeout=seconds)
                if isinstance(response, ClientError):
                    failures[url] = response
                elif response.is_behind(self._cached) and not response.is_confirmed:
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
        if not is_denied and (newest_stale := self._choose_stale(stale)) is not None:
            return newest_stale, []
        timeout_message = f"did not respond within {self._timeout_seconds:g}s"
        return None, [
            failures.get(url) or Unreachable(f"{url} {timeout_message}")
            for url in urls
            if url not in stale
        ]

    def _start_leader_search(self) -> float:
        """Return the time at which to stop waiting for a confirmed response.

        This extends the startup deadline by the same amount, so that the wait doesn't use up the
        time for searching the history.
        """
        seconds = min(_LEADER_SEARCH_SECONDS, _seconds_until(self._deadline))
        self._deadline += seconds
        return time.monotonic() + seconds

    def _choose_stale(self, stale: dict[str, Snapshot]) -> tuple[str, Snapshot] | None:
        """Return the first stale response that isn't behind another from the same cluster."""
        for url, snapshot in stale.items():
            if not any(snapshot.is_behind(other) for other in stale.values()):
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
