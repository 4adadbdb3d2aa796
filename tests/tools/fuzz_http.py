"""Fuzz kvorum's HTTP server, using gunicorn's own worker as the reference.

Valid requests, split at random points, must get identical responses from both. For malformed
requests, the application must never see a request that gunicorn wouldn't pass on (request
smuggling), and responses must match until one server rejects the connection. Known differences are
counted. The server must not raise errors or leak connections or memory.

Most cases run in memory, and one in twenty uses real sockets. Each is determined by its seed, and a
failure prints the command to reproduce it.
"""

import argparse
import faulthandler
import logging
import multiprocessing
import random
import re
import time
import traceback
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from typing import NamedTuple, Self

import gevent

from service.process.logs import LOG_RATE_LIMIT
from service.worker import connection
from service.worker.response import error_response
from tests.support.worker.cases import Case, make_case
from tests.support.worker.growth import (
    SAMPLE_COUNT,
    ResourceSample,
    describe_leaks,
    sample_resources,
)
from tests.support.worker.serving import (
    Application,
    CachingApplication,
    GunicornServer,
    KvorumServer,
    RecordedRequest,
    exchange,
)
from tests.support.worker.wire import FakeSocket, exchange_in_memory

PROGRESS_SECONDS = 15.0
HANG_SECONDS = 120.0
"""The per-case timeout, after which we exit with a traceback. To find the case, start from the seed
in the last progress line.
"""
ABOVE_A_LIMIT = "just above a limit: gunicorn does not count the headers that it leaves out"
NAMED = {
    "the Host header is missing": "HTTP/1.1 without Host",
    "neither a path nor a URL": "a URL with an invalid scheme",
    "the only supported Transfer-Encoding is chunked": "gzip before chunked",
    "the headers have ": ABOVE_A_LIMIT,
    " headers; the limit is": ABOVE_A_LIMIT,
}
"""Requests that kvorum rejects but gunicorn accepts, keyed by part of the log message."""
_REFUSAL = re.compile(
    rb"HTTP/1\.1 [45][0-9]{2} [A-Za-z ]+\r\nContent-Type: text/plain; charset=utf-8\r\n"
    rb"Connection: close\r\nContent-Length: [0-9]+\r\n\r\n[ 0-9A-Za-z]+"
)
_LATER = re.compile(rb"HTTP/1\.[2-9] (?=[1-5][0-9]{2} )")
_MAY_STOP_EARLY = ("/lazy", "/part")


class CaseFailed(Exception):
    """Raised when a fuzz case fails."""


class LogCapture(logging.Handler):
    """A log handler that captures the server's messages for one connection.

    :ivar refused: the response to a rejected request, and the reason.
    :ivar failed: any errors logged.
    """

    def __init__(self) -> None:
        super().__init__()
        self._logger = logging.getLogger("service.worker")
        self._before = self._logger.level, self._logger.propagate
        self.clear()

    def __enter__(self) -> Self:
        self._logger.addHandler(self)
        connection.log.removeFilter(LOG_RATE_LIMIT)
        self._logger.setLevel(logging.INFO)
        self._logger.propagate = False
        return self

    def __exit__(self, *_: object) -> None:
        self._logger.removeHandler(self)
        connection.log.addFilter(LOG_RATE_LIMIT)
        level, self._logger.propagate = self._before
        self._logger.setLevel(level)

    def clear(self) -> None:
        """Reset for the next connection."""
        self.refused: tuple[bytes, str] | None = None
        self.failed = ""

    def emit(self, record: logging.LogRecord) -> None:
        """Capture a log record."""
        if record.levelno >= logging.ERROR:
            self.failed = logging.Formatter().format(record)
        elif record.msg.startswith("rejected a request"):
            status, why = record.args  # type: ignore[misc]  # as the line's format has it
            self.refused = error_response(status, str(why)), str(why)


class ServerResult(NamedTuple):
    """One server's result for a case. ``connections`` has each request's Connection header."""

    answered: bytes
    seen: list[RecordedRequest]
    connections: list[str]


def check(case: Case, noted: LogCapture) -> str:
    """Run a case against both servers.

    :returns: the name of a known difference, or an empty string if the results match.
    :raises CaseFailed: on an error or unexpected difference.
    """
    ours = CachingApplication()
    theirs = Application()
    try:
        answered, stock = serve(case, KvorumServer(ours), GunicornServer(theirs), noted)
    except (Exception, gevent.Timeout) as error:
        raise CaseFailed("".join(traceback.format_exception(error))) from error
    if noted.failed or b"HTTP/1.1 500 " in answered:
        raise CaseFailed(f"the server failed: {answered!r}\n{noted.failed}")
    own = ServerResult(answered, ours.seen, ours.connections)
    other = ServerResult(stock, theirs.seen, theirs.connections)
    if own == other:
        return ""
    if not (case.mutated or case.breaks):
        raise CaseFailed(f"differs from gunicorn: {told(own, other)}")
    spoken = other._replace(answered=_LATER.sub(b"HTTP/1.1 ", other.answered))
    if own == spoken:
        return "gunicorn speaks HTTP/1.2 and later, too"
    return compare(own, spoken, noted.refused, breaks=case.breaks)


def serve(
    case: Case, own: KvorumServer, stock: GunicornServer, noted: LogCapture
) -> tuple[bytes, bytes]:
    """Return both servers' results for a case."""
    noted.clear()
    if case.by_sockets:
        return exchange(own, case.pieces), exchange(stock, [case.data], pause=False)
    return exchange_in_memory(
        own, FakeSocket(case.pieces, case.takes, breaks=case.breaks)
    ), exchange_in_memory(stock, FakeSocket([case.data]))


def compare(
    own: ServerResult, other: ServerResult, refused: tuple[bytes, str] | None, *, breaks: bool
) -> str:
    """Classify a difference between the two servers for :func:`check`.

    :param refused: kvorum's response to a rejected request, and the reason.
    :param breaks: whether the client disconnected abruptly. gunicorn always gets a clean EOF.
    """
    if differs_in_keeping(own, other):
        return "a list in Connection"
    if not is_within(own.seen, other.seen):
        raise CaseFailed(f"a request that gunicorn does not see: {told(own, other)}")
    last, why = refused or (b"", "without a word")
    served = own.answered.removesuffix(last)
    if not own.answered.endswith(last) or not other.answered.startswith(served):
        raise CaseFailed(f"response differs from gunicorn's: {told(own, other)}")
    more = other.seen[len(own.seen) :]
    name = name_of_end(more, other.answered[len(served) :], why) if refused or not more else ""
    if not name and (refused or not breaks or len(more) > 1):
        raise CaseFailed(
            f"connection closed differently than with gunicorn ({why}): {told(own, other)}"
        )
    return name or "an incomplete request"


def name_of_end(more: list[RecordedRequest], rest: bytes, why: str) -> str:
    """Return the known reason why one server stopped earlier, or an empty string.

    :param more: the extra requests that gunicorn's application saw.
    :param rest: gunicorn's output after the common prefix.
    :param why: kvorum's reason for rejecting the request.
    """
    if not more and _REFUSAL.fullmatch(rest):
        return "headers that both reject, with different errors"
    if len(more) <= 1 and "body ended early" in why:
        return "chunks that end early"
    if len(more) == 1 and (more[0].body is None or more[0].target.startswith(_MAY_STOP_EARLY)):
        return "malformed chunks, rejected before reaching the application"
    return next((name for words, name in NAMED.items() if words in why), "")


def differs_in_keeping(own: ServerResult, other: ServerResult) -> bool:
    """Return whether the servers only differ in handling a multi-valued Connection header.

    gunicorn ignores such headers, so one server may close the connection earlier. Everything up to
    that point must match.
    """
    shorter, longer = sorted((own, other), key=lambda served: len(served.answered))
    count = len(shorter.seen)
    return (
        0 < count == len(shorter.connections)
        and "," in shorter.connections[-1]
        and longer.seen[:count] == shorter.seen
        and b"\nConnection: close\r" in shorter.answered  # the last one, of course
        and closing(longer.answered).startswith(closing(shorter.answered))
    )


def closing(answered: bytes) -> bytes:
    """Normalize responses as if each one closed the connection."""
    return answered.replace(b"\nConnection: keep-alive\r", b"\nConnection: close\r")


def told(own: ServerResult, other: ServerResult) -> str:
    """Format both results, starting just before the first difference."""
    at = next(
        (
            place
            for place, (own_answer, other_answer) in enumerate(
                zip(own.answered, other.answered, strict=False)
            )
            if own_answer != other_answer
        ),
        0,
    )
    text = ""
    for name, served in (("kvorum", own), ("gunicorn", other)):
        seen = [(*each[:2], None if each.body is None else len(each.body)) for each in served.seen]
        text += f"\n{name}: {seen}\n  {served.answered[max(0, at - 200) :]!r}"
    return text


def is_within(ours: Sequence[RecordedRequest], theirs: Sequence[RecordedRequest]) -> bool:
    """Return whether one server passed on the same requests as the other, or fewer.

    An unreadable body matches any body.
    """
    return len(ours) <= len(theirs) and all(
        own[:2] == other[:2] and (own.body == other.body or None in (own.body, other.body))
        for own, other in zip(ours, theirs, strict=False)
    )


class FuzzStats(NamedTuple):
    """Statistics from one fuzzing process.

    :ivar by_sockets: the number of requests sent over real sockets.
    :ivar cut: the number of connections whose input was fragmented.
    :ivar wrong: a description of the failure, if any.
    """

    requests: int
    cases: int
    malformed: int
    by_sockets: int
    cut: int
    hindered: int
    looks: list[ResourceSample]
    differences: Counter[str]
    wrong: str


def run(first: int, step: int, requests: int, *, speaks: bool = True) -> FuzzStats:
    """Call :func:`run_noting` with the server's log captured."""
    try:
        with LogCapture() as noted:
            return run_noting(noted, first, step, requests, speaks=speaks)
    finally:
        faulthandler.cancel_dump_traceback_later()


def run_noting(
    noted: LogCapture, first: int, step: int, requests: int, *, speaks: bool
) -> FuzzStats:
    """Run cases until this process has sent the given number of requests.

    :param first: the first seed.
    :param step: the increment between seeds.
    :param speaks: whether to print progress and exit if a case hangs.
    """
    differences: Counter[str] = Counter()
    looks: list[ResourceSample] = []
    sent = cases = malformed = by_sockets = cut = hindered = 0
    wrong = ""
    seed = first
    speak_at = time.monotonic()
    while sent < requests and not wrong:
        if speaks and time.monotonic() >= speak_at:
            speak_at += PROGRESS_SECONDS
            faulthandler.dump_traceback_later(HANG_SECONDS, exit=True)
            print(f"{sent} of {requests} requests; seed {seed}, every {step}", flush=True)
        case = make_case(seed)
        try:
            if difference := check(case, noted):
                differences[difference] += 1
        except CaseFailed as problem:
            wrong = (
                f"{problem}\nsent: {case.pieces!r}\nagain: python -m tests.tools fuzz-http"
                f" --requests 1 --seed {seed}"
            )
        sent = sent + case.requests
        cases = cases + 1
        seed = seed + step
        malformed += case.mutated * case.requests
        by_sockets += case.by_sockets * case.requests
        cut += len(case.pieces) > 1
        hindered += case.breaks or bool(case.takes)
        if sent >= requests * (len(looks) + 1) / SAMPLE_COUNT:
            looks.append(sample_resources(sent))
    wrong = wrong or describe_leaks(looks)
    return FuzzStats(sent, cases, malformed, by_sockets, cut, hindered, looks, differences, wrong)


def main() -> int:
    """Run the fuzzer in the requested number of processes."""
    arguments = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    arguments.add_argument("--requests", type=int, default=100_000)
    arguments.add_argument("--seed", type=int, default=random.SystemRandom().randrange(10**9))
    arguments.add_argument("--jobs", type=int, default=1, help="processes (default 1)")
    given = arguments.parse_args()
    began = time.monotonic()
    share = -(-given.requests // given.jobs)
    if given.jobs == 1:
        parts = [run(given.seed, 1, share)]
    else:
        with ProcessPoolExecutor(given.jobs, multiprocessing.get_context("spawn")) as pool:
            asked = [
                pool.submit(run, given.seed + job, given.jobs, share) for job in range(given.jobs)
            ]
            parts = [each.result() for each in asked]
    report(parts, given.seed, time.monotonic() - began)
    return 1 if any(part.wrong for part in parts) else 0


def report(parts: Sequence[FuzzStats], seed: int, seconds: float) -> None:
    """Print the statistics and any failures."""
    requests, cases, malformed, by_sockets, cut, hindered = (
        sum(part[field] for part in parts) for field in range(6)
    )
    print(
        f"{requests} requests on {cases} connections from seed {seed}, {len(parts)} at a time:"
        f" {seconds:.0f} s"
    )
    print(f"{malformed} of them on malformed connections, {by_sockets} through the kernel")
    print(f"{cut} connections fragmented, {hindered} reset or slow to read")
    differences: Counter[str] = sum((part.differences for part in parts), Counter())
    for difference, count in differences.most_common():
        print(f"{count:>9} connections with a known difference from gunicorn: {difference}")
    for part in parts:
        for when, taken in (
            ("half", part.looks[len(part.looks) // 2 :][:1]),
            ("the end", part.looks[-1:]),
        ):
            for each in taken:
                print(
                    f"memory of a process at {when}: {each.blocks} blocks, {each.size >> 10} KiB,"
                    f" {each.files} files"
                )
        if part.wrong:
            print(f"WRONG: {part.wrong}")
