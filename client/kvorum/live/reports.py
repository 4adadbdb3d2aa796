"""Tells the cluster which settings this process uses, for "who runs what" and for rollouts."""

import itertools
import json
import logging
import random
import secrets
import socket
import sys
import threading
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import PurePath
from typing import Any

from kvorum.connection import Connection, Request
from kvorum.errors import ClientError
from kvorum.live import process
from kvorum.live.remote import HURRIED_SECONDS
from kvorum.live.start import Timings
from kvorum.live.trials import Receipts
from kvorum.text import escaped

NAME_BYTES_MAX = 256
TEXT_BYTES_MAX = 256
UNKNOWN_KEYS_MAX = 20

log = logging.getLogger("kvorum")


def instance_name(given: str | None) -> str:
    """Check the name of an instance. The default is ``program@host``.

    :raises ValueError: when the name is too long, or has control characters.
    """
    if not given:
        path = PurePath(next(iter(sys.argv), ""))
        program = path.parent.name if path.stem == "__main__" else path.stem
        program = program if program and not program.startswith("-") else "python"
        return shortened(f"{program}@{socket.gethostname()}", NAME_BYTES_MAX)
    if shortened(given, NAME_BYTES_MAX) != given:
        raise ValueError(
            f"the name {given!r} must be printable, with at most {NAME_BYTES_MAX} bytes"
        )
    return given


def shortened(text: str, bytes_max: int = TEXT_BYTES_MAX) -> str:
    """Make a text fit into a report."""
    return escaped(text).encode()[:bytes_max].decode(errors="ignore")


class Reporter:
    """The reports of one process. It has its own thread, so that a slow callback can't stop them.

    :param describe: returns the fields of a report.
    :param receipts: gets the responses.
    :ivar id: identifies this start of the process.
    """

    def __init__(
        self,
        node: Connection,
        describe: Callable[[], dict[str, Any]],
        receipts: Receipts,
        timings: Timings,
    ) -> None:
        self.id = secrets.token_urlsafe(12)
        self._node, self._describe, self._timings = node, describe, timings
        self._receipts = receipts
        self._sequence = itertools.count(1)
        self._news, self._may_begin = threading.Event(), threading.Event()
        self._has_begun = self._is_closed = False

    def start(self, delay_seconds: float) -> None:
        """Begin to report after a delay."""
        process.in_background("kvorum-reports", self._run, delay_seconds)

    def wake(self, *, urgent: bool = False) -> None:
        """Report now.

        :param urgent: also end the delay before the first report.
        """
        self._news.set()
        if urgent:
            self._may_begin.set()

    def close(self, *, goodbye: bool) -> None:
        """Stop reporting. The cluster lists a process that stops without a goodbye as lost."""
        self._is_closed = True
        has_begun = self._has_begun
        self.wake(urgent=True)
        if has_begun or not goodbye:  # a crash is listed even if it comes at once
            try:
                thread = process.in_background("kvorum-goodbye", self._send_last, goodbye)
            except RuntimeError:  # Python 3.12 starts no thread while it exits
                self._send_last(goodbye)
            else:
                thread.join(self._timings.goodbye_seconds)

    def _run(self, delay_seconds: float) -> None:
        self._may_begin.wait(delay_seconds)
        self._has_begun = True
        refusal = 0
        # The number is drawn before the check, so a report can't be newer than the goodbye.
        while (sequence := next(self._sequence)) and not self._is_closed:
            share = random.uniform(0.9, 1.0)  # noqa: S311 - no secret
            try:
                self._receipts.take(*self._send(self._node, sequence, HURRIED_SECONDS))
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

    def _send_last(self, goodbye: bool) -> None:
        # With its own sockets, because gevent binds a socket to the thread that has made it.
        with suppress(ClientError), closing(self._node.separate()) as node:
            seconds = self._timings.goodbye_seconds / len(node.urls)
            self._send(node, next(self._sequence), seconds, goodbye=goodbye)

    def _send(
        self, node: Connection, sequence: int, seconds: float, *, goodbye: bool = False
    ) -> tuple[dict[str, Any], str]:
        """Send one report. Return the receipt, and the id of the cluster."""
        report = {**self._describe(), "Sequence": sequence, "Goodbye": goodbye}
        request = Request(
            "PUT",
            f"/v1/clients/{self.id}",
            body=json.dumps(report).encode(),
            headers={"Content-Type": "application/json"},
            reads=True,  # so any node may get it again
            answer_seconds=seconds,
        )
        if (response := node.send(request, patient=False)).status_code >= 300:
            raise node.refused(request, response)
        cluster = response.headers.get("X-Kvorum-Cluster") or report.get("Cluster", "")
        return node.json(response, dict), cluster
