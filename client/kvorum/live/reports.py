"""Reports to the cluster which settings this process uses. ``kvorum clients`` and rollouts rely on
these reports.
"""

import _thread
import itertools
import json
import logging
import random
import secrets
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

from kvorum.answers import CLUSTER_HEADER
from kvorum.errors import ClientError
from kvorum.live.lifecycle import process
from kvorum.live.lifecycle.servers import Children
from kvorum.live.remote import HURRIED_SECONDS
from kvorum.live.start import Timings
from kvorum.live.trials import Receipts
from kvorum.text import escaped
from kvorum.transport.connection import Connection, Request
from kvorum.transport.endpoint import read_again

TEXT_BYTES_MAX = 256
UNKNOWN_KEYS_MAX = 20
ASKED_MAX = 200
_LAST_SEQUENCE = 2**53

log = logging.getLogger("kvorum")


def shortened(text: str, bytes_max: int = TEXT_BYTES_MAX) -> str:
    """Escape control characters in ``text``, and truncate it to ``bytes_max`` bytes of UTF-8."""
    return escaped(text).encode()[:bytes_max].decode(errors="ignore")


class Reporter:
    """Periodically sends this process's status to the cluster. It uses its own thread, so that slow
    application callbacks can't delay the reports.

    :param describe: returns the fields of a report. Its argument describes the crash of the
        process, and is empty if there was none.
    :param receipts: receives the cluster's responses, if the process takes part in rollouts.
    :param watched: called after each response that shows an active rollout.
    :ivar id: a random id under which this process reports.
    """

    def __init__(
        self,
        node: Connection,
        describe: Callable[[str], dict[str, Any]],
        receipts: Receipts,
        watched: Callable[[], None],
        timings: Timings,
        *,
        children: Children,
    ) -> None:
        self.id = secrets.token_urlsafe(12)
        self._node = node
        self._describe = describe
        self._timings = timings
        self._receipts = receipts
        self._watched = watched
        self._children = children
        self._sequence = itertools.count(1)
        self._news = threading.Event()
        self._may_begin = threading.Event()
        self._has_begun = self._is_closed = self._has_left = False
        self._end: str | None = None

    def start(self, delay_seconds: float) -> None:
        """Start the thread that sends status reports. It first waits for ``delay_seconds``."""
        if not self._children.record(self.id):
            self._end = ""
        process.in_background("kvorum-reports", self._run, delay_seconds)

    def wake(self, *, urgent: bool = False) -> None:
        """Make the background thread send the next status report to the cluster now.

        :param urgent: send the report even if the thread is still in its initial delay.
        """
        self._news.set()
        if urgent:
            self._may_begin.set()

    def leave(self, crash: str) -> None:
        """Send the final report, which says that the process has ended normally or has crashed."""
        if self._end is None:  # a signal and the exit can both call this, and both must wait
            self._end = crash
        crash = self._end
        if not self._has_left and (self._has_begun or crash):  # even an early crash is listed
            sent = threading.Event()
            try:
                # Thread.start takes a lock that the code below a signal handler may hold.
                _thread.start_new_thread(self._send_last, (crash, sent))
            except RuntimeError:  # Python 3.12 starts no thread while it exits
                self._send_last(crash, sent)
            sent.wait(self._timings.goodbye_seconds)
        self._children.record("")
        self._has_left = True

    def close(self, crash: str) -> None:
        """Send the final report, and stop the reporting thread."""
        self.leave(crash)
        self._is_closed = True
        self.wake(urgent=True)

    def _run(self, delay_seconds: float) -> None:
        self._may_begin.wait(delay_seconds)
        self._has_begun = True
        refusal = 0
        # The number is drawn before the checks, so a report can't be newer than the goodbye.
        while (sequence := next(self._sequence)) and not self._is_closed:
            share = random.uniform(0.9, 1.0)  # noqa: S311 - no secret
            try:
                if self._end is None:  # a process that has left still lets its candidate lapse
                    self._report(sequence)
            except ClientError as error:
                self._receipts.miss()
                if not 400 <= error.status < 500:
                    share = random.uniform(0.1, 0.5)  # noqa: S311 - no secret
                elif error.status != refusal:
                    log.warning("the cluster refuses the reports of this process: %s", error)
                refusal = error.status
            self._receipts.expire()
            self._news.wait(min(share * self._timings.report_seconds, self._receipts.next_seconds))
            self._news.clear()

    def _report(self, sequence: int) -> None:
        report = {**self._describe(""), "Sequence": sequence}
        if (token := read_again(self._node.token)) != self._node.token:
            self._change_token(token, report)
        receipt, cluster = self._send(self._node, self.id, report, HURRIED_SECONDS)
        if report["Rollouts"]:
            self._receipts.receive(receipt, cluster)
        if self._receipts.is_watched:
            self._watched()

    def _change_token(self, token: str, report: dict[str, Any]) -> None:
        """Continue as a new process, because a process belongs to its token. The new one reports
        before the old one leaves, so that the instance keeps its place in a rollout.
        """
        with suppress(ClientError), closing(self._node.separate()) as old_node:
            old_id = self.id
            self.id, self._node.token = secrets.token_urlsafe(12), token
            self._children.record(self.id)
            with suppress(ClientError):
                self._send(self._node, self.id, report, HURRIED_SECONDS)
            self._send(old_node, old_id, report | {"Goodbye": True}, HURRIED_SECONDS)

    def _send_last(self, crash: str, sent: threading.Event) -> None:
        end = {"Sequence": next(self._sequence), "Goodbye": not crash, "Crash": shortened(crash)}
        # With its own sockets, because gevent binds a socket to the thread that has made it.
        with suppress(ClientError), closing(self._node.separate()) as node:
            seconds = self._timings.goodbye_seconds / len(node.urls)
            self._send(node, self.id, report := self._describe(crash) | end, seconds)
            for child in () if crash else self._children.dismiss():
                self._send(node, child, report | {"Sequence": _LAST_SEQUENCE}, seconds)
        sent.set()

    def _send(
        self, node: Connection, id_: str, report: dict[str, Any], seconds: float
    ) -> tuple[dict[str, Any], str]:
        """Send one status report. Return the node's decoded response, and the cluster's id."""
        request = Request(
            "PUT",
            f"/v1/clients/{id_}",
            body=json.dumps(report).encode(),
            headers={"Content-Type": "application/json"},
            reads=True,  # so any node may get it again
            answer_seconds=seconds,
        )
        if (response := node.send(request, patient=False)).status_code >= 300:
            raise node.refused(request, response)
        cluster = response.headers.get(CLUSTER_HEADER) or report.get("Cluster", "")
        return node.json(response, dict), cluster
