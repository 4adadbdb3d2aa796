"""Writes many keys in parallel over a few connections, and counts the outcomes.

An import that fits into one transaction is written as one, so that no reader sees a part of it.
An import of 1,000 keys or more uses transactions of up to 64 keys. Such a transaction costs a node
only a little more work than a few single writes. If the node rejects a transaction, the keys of
this transaction are written one by one, so that each key has its own outcome.
"""

import signal
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import contextmanager
from dataclasses import dataclass, field
from hashlib import sha256
from itertools import chain
from types import FrameType

from kvorum import Client, ClientError, Once, SchemaViolated
from kvorum.cli.console import printable
from kvorum.errors import UNKNOWN
from kvorum.formats.sources import Record
from kvorum.text import is_utf8

MESSAGES_MAX = 20
_UNDER_WAY_PER_THREAD = 4
_PAUSE_SECONDS_MIN = 0.1
_PAUSE_SECONDS_MAX = 1.0
FORGOTTEN = 409

MANY = 1_000
TOGETHER_MAX = 64
TOGETHER_BYTES_MAX = 256 * 1024
"""The largest total size of the values in a transaction. Consul allows 64 operations and 512 KiB in
one transaction, and Base64 makes each value a third longer.
"""

Digest = tuple[bytes, int]


@dataclass(slots=True)
class Tally:
    """The number of keys with each outcome. ``rejected``: the key was certainly not written.
    ``unknown``: the key may have been written. ``unreadable``: the value could not be read from the
    source. ``atomic``: all keys to write were sent as one change.
    """

    written: int = 0
    unchanged: int = 0
    deleted: int = 0
    rejected: int = 0
    unknown: int = 0
    unreadable: int = 0
    not_tried: int = 0
    bytes_written: int = 0
    atomic: bool = False
    messages: list[str] = field(default_factory=list)

    def complain(self, message: str) -> None:
        """Store a message. Only the first :data:`MESSAGES_MAX` messages are stored."""
        if len(self.messages) < MESSAGES_MAX:
            self.messages.append(message)


@dataclass(frozen=True, slots=True)
class _Outcome:
    """The outcome of one record. ``counter`` is the name of the field in :class:`Tally` that counts
    this outcome.
    """

    counter: str
    message: str = ""
    size: int = 0


def digest(value: bytes, flags: int) -> Digest:
    """Return a hash of the value, and the flags. If this result is the same for the new and the
    stored value of a key, the key does not have to be written.
    """
    return sha256(value).digest(), flags


class BulkWriter:
    """Writes the keys of an import to the cluster from several threads, in no particular order.

    :param client: all threads share it.
    :param parallel: the number of simultaneous writes.
    :param patience_seconds: how long to repeat a write after temporary failures, such as a missing
        leader or a failed connection.
    :param since: the log index of the node before the first write. If this is not 0, each write has
        an idempotency key. So a write with an unknown outcome can be repeated, and takes effect
        only once. If this is 0, a write with an unknown outcome is never repeated.
    :param known: the digests of the stored keys. A record is not written if its key already has the
        same digest.
    """

    def __init__(
        self,
        client: Client,
        parallel: int,
        patience_seconds: float,
        *,
        since: int = 0,
        known: Mapping[str, Digest] | None = None,
    ) -> None:
        self._client = client
        self._parallel = parallel
        self._patience_seconds = patience_seconds
        self._since = since
        self._known = known or {}
        self._stopping = threading.Event()
        self.stopped_by: signal.Signals | None = None

    def write(self, records: Sequence[Record], advance: Callable[[], None]) -> Tally:
        """Write all records. After Ctrl-C or SIGTERM, writes in progress are completed and counted,
        and no new write begins. A second signal ends the program at once.

        Call this on the main thread.

        :param advance: called after each record.
        :returns: the outcomes. If a signal has ended the work early, :attr:`stopped_by` contains
            this signal.
        """
        tally = Tally()
        length = TOGETHER_MAX if len(records) >= MANY else 1
        waiting = (records[start : start + length] for start in range(0, len(records), length))
        under_way: set[Future[list[_Outcome]]] = set()
        with self._signals_noted(), ThreadPoolExecutor(self._parallel) as pool:
            if (outcomes := self._write_at_once(records)) is not None:
                for outcome in outcomes:
                    _count(tally, outcome)
                    advance()
                tally.atomic = True
                return tally
            while True:
                while (
                    len(under_way) < self._parallel * _UNDER_WAY_PER_THREAD
                    and (some := next(waiting, None)) is not None
                ):
                    under_way.add(pool.submit(self._write_some, some))
                if not under_way:
                    return tally
                done, under_way = wait(under_way, return_when=FIRST_COMPLETED)
                for outcome in chain.from_iterable(future.result() for future in done):
                    _count(tally, outcome)
                    advance()

    @contextmanager
    def _signals_noted(self) -> Iterator[None]:
        """Until the end of the ``with`` block, a signal only sets a flag. The default signal
        handler would raise an exception, which could interrupt a write before its outcome is
        counted.
        """
        previous = {
            number: signal.signal(number, self._handle_signal)
            for number in (signal.SIGINT, signal.SIGTERM)
        }
        try:
            yield
        finally:
            for number, handler in previous.items():
                signal.signal(number, handler)

    def _handle_signal(self, number: int, _frame: FrameType | None) -> None:
        if self.stopped_by is not None:
            raise KeyboardInterrupt
        self.stopped_by = signal.Signals(number)
        self._stopping.set()

    def _write_at_once(self, records: Sequence[Record]) -> list[_Outcome] | None:
        """Write all records as one change. Return None if they don't fit into a transaction, or if
        the node refuses it. Nothing is written then.
        """
        outcomes: list[_Outcome] = []
        pairs: list[tuple[Record, bytes]] = []
        size = 0
        for record in records:
            value = self._read(record)
            if isinstance(value, _Outcome):
                outcomes.append(value)
                continue
            pairs.append((record, value))
            size += len(value)
            if len(pairs) > TOGETHER_MAX or size > TOGETHER_BYTES_MAX or not is_utf8(record.key):
                return None
        written = self._transact(pairs, whole=True)
        return None if written is None else outcomes + written

    def _write_some(self, records: Sequence[Record]) -> list[_Outcome]:
        outcomes: list[_Outcome] = []
        together: list[tuple[Record, bytes]] = []
        size = 0
        for record in records:
            value = self._read(record)
            if isinstance(value, _Outcome):
                outcomes.append(value)
            elif not is_utf8(record.key):
                outcomes.append(self._put(record, value))
            else:
                if together and size + len(value) > TOGETHER_BYTES_MAX:
                    outcomes += self._put_together(together)
                    together = []
                    size = 0
                together.append((record, value))
                size += len(value)
        return outcomes + self._put_together(together)

    def _read(self, record: Record) -> bytes | _Outcome:
        """Read the value of a record. If the record needs no write or can't be read, return its
        outcome instead.
        """
        if self._stopping.is_set():
            return _Outcome("not_tried")
        try:
            value = record.read()
        except OSError as error:
            return _Outcome("unreadable", f"{error.filename}: {error.strerror}")
        if record.key in self._known and self._known[record.key] == digest(value, record.flags):
            return _Outcome("unchanged")
        return value

    def _put_together(self, pairs: Sequence[tuple[Record, bytes]]) -> list[_Outcome]:
        return self._transact(pairs) or [self._put(record, value) for record, value in pairs]

    def _transact(
        self, pairs: Sequence[tuple[Record, bytes]], *, whole: bool = False
    ) -> list[_Outcome] | None:
        """Write keys in one transaction, and return the outcome for each key. Return None if the
        node refuses the transaction with an error that a retry would not fix.

        :param whole: True if ``pairs`` is the entire import. If a schema then refuses one value, no
            key is written.
        """
        if len(pairs) < 2:
            return [self._put(record, value) for record, value in pairs]
        entries = [(record.key, value, record.flags) for record, value in pairs]
        once = self._once()
        counter, error = self._attempt(lambda client: client.put_all(entries, once=once), once)
        breaks_rule = isinstance(error, SchemaViolated) or (error and error.kind == "protected")
        if whole and breaks_rule and counter != UNKNOWN:
            return [_Outcome(counter, str(error)), *[_Outcome("not_tried")] * (len(pairs) - 1)]
        if error is not None and counter != UNKNOWN and not error.retryable:
            return None
        return [_outcome(record, value, counter, error) for record, value in pairs]

    def _put(self, record: Record, value: bytes) -> _Outcome:
        once = self._once()
        return _outcome(
            record,
            value,
            *self._attempt(
                lambda client: client.put(record.key, value, flags=record.flags, once=once), once
            ),
        )

    def _attempt(
        self, write: Callable[[Client], object], once: Once | None
    ) -> tuple[str, ClientError | None]:
        """Run a write. If the write fails, repeat it as long as another attempt may succeed.

        :returns: the outcome as in :class:`Tally`, and the last error if the write did not succeed.
        """
        give_up_at = time.monotonic() + self._patience_seconds
        pause = _PAUSE_SECONDS_MIN
        worst = "rejected"
        while True:
            try:
                write(self._client)
            except ClientError as error:
                worst = UNKNOWN if UNKNOWN in {worst, error.outcome} else worst
                if (
                    not _passing(error, once)
                    or time.monotonic() + pause > give_up_at
                    or self._stopping.wait(pause)
                ):
                    # The node was unreachable during all attempts, so writes of the other keys
                    # would fail, too.
                    if error.status == 0 and error.outcome != UNKNOWN:
                        self._stopping.set()
                    return worst, error
                pause = min(2 * pause, _PAUSE_SECONDS_MAX)
            else:
                return "written", None

    def _once(self) -> Once | None:
        """Return the idempotency key for all attempts of a write; None if the server does not
        support such keys.
        """
        return Once.new(max(self._since, self._client.index)) if self._since else None


def _outcome(record: Record, value: bytes, counter: str, error: ClientError | None) -> _Outcome:
    return (
        _Outcome(counter, size=len(value))
        if error is None
        else _Outcome(counter, f"{printable(record.key)}: {error}")
    )


def _passing(error: ClientError, once: Once | None) -> bool:
    """Whether to repeat a failed write. A write is repeated if another attempt may succeed, and if
    the write can't take effect twice. The status :data:`FORGOTTEN` means that the node may have
    deleted the idempotency key. In this case, another attempt would not help.
    """
    return error.retryable or (
        once is not None and error.outcome == UNKNOWN and error.status != FORGOTTEN
    )


def _count(tally: Tally, outcome: _Outcome) -> None:
    setattr(tally, outcome.counter, getattr(tally, outcome.counter) + 1)
    tally.bytes_written += outcome.size
    if outcome.message:
        tally.complain(outcome.message)
