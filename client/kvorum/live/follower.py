"""Keeps a value up to date with the keys below some prefixes. The value can have any type, so
:func:`kvorum.settings` and ``kvorum exec`` share this module.
"""

import logging
import os
import random
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Generic, NamedTuple, TypeVar

from kvorum.client import Client
from kvorum.errors import ClientError
from kvorum.history.watch import Watch
from kvorum.live import process, reports
from kvorum.live.copies import Copy
from kvorum.live.errors import rejection, trace
from kvorum.live.fields import Keys
from kvorum.live.prefixes import Prefixes, Snapshot
from kvorum.live.remote import Remote
from kvorum.live.reports import Reporter, shortened
from kvorum.live.start import Rejected, Source, Start, State, Timings, judge

T = TypeVar("T")

log = logging.getLogger("kvorum")


class _Verdict(NamedTuple):
    """The outcome of the last change whose callbacks have ended. Reports describe it."""

    state: State[Any]
    rejected: Rejected | None
    unknown: list[str]

    @property
    def newest(self) -> Snapshot:
        return (self.rejected or self.state).snapshot


class _Run:
    """The part of a follower that belongs to one process."""

    def __init__(self, reporter: Reporter) -> None:
        self.reporter = reporter
        self.pid = os.getpid()
        self.closed = threading.Event()
        self.thread_id = 0
        self.watch: Watch | None = None

    @property
    def is_over(self) -> bool:
        return self.closed.is_set() or self.pid != os.getpid()


class Follower(Generic[T]):
    """Follows keys in a background thread, keeps their copy on disk, and reports to the cluster.

    :param client: gives the addresses and the token; None for the environment variables.
    :param prefixes: one or several; later ones win.
    :param name: the name of the instance; ``program@host`` by default.
    :param parse: makes the value from the merged keys, or raises :class:`Invalid`.
    :param apply: called with the old and the new value if they differ. :attr:`current` is already
        the new one. An exception rejects the change.
    :param undo: called after ``apply`` has raised, with the rejected value and the old one.
        :attr:`current` is the old one again.
    :param settle: returns pauses in seconds, to turn a burst of changes into one call of ``apply``.
        The keys are read again after each pause, until a pause has passed without a change.
    :param unknown: returns those of some valid keys that ``parse`` ignores.
    :param hint: returns the text that follows such a key in the log.
    :param allow_empty: True if each prefix may lack keys, or else those prefixes that may.
    :param copy_dir: replaces ``KVORUM_COPY_DIR``.
    :param model: the name and the version of what ``parse`` accepts; see :class:`Copy`.
    :raises ValueError: when the prefixes or the name can't be used.
    :ivar state: the settings in force, after :meth:`start`.
    """

    state: State[T]
    _verdict: _Verdict

    def __init__(
        self,
        client: Client | None,
        prefixes: str | Sequence[str],
        *,
        name: str | None = None,
        parse: Callable[[Keys], T],
        apply: Callable[[T, T], object],
        undo: Callable[[T, T], object] = lambda _rejected, _old: None,
        settle: Callable[[], Iterable[float]] | None = None,
        unknown: Callable[[Keys], list[str]] = lambda _keys: [],
        hint: Callable[[str], str] = lambda _key: "",
        allow_empty: bool | Collection[str] = False,
        copy_dir: Path | str | None = None,
        model: tuple[str, str] = ("", ""),
        timings: Timings | None = None,
    ) -> None:
        self.name = reports.instance_name(name)
        self._prefixes = Prefixes(prefixes, allow_empty)
        self._parse, self._apply, self._undo, self._unknown = parse, apply, undo, unknown
        self._settle, self._hint = settle, hint
        self._timings = timings or Timings()
        self._remote = Remote(client, self._prefixes)
        self._copy = Copy(copy_dir, self._remote.node.urls, self._prefixes.names, model)
        self._fatal: Rejected | None = None
        self._run = self._new_run()

    @property
    def current(self) -> T:
        """The value in force."""
        return self.state.value

    @property
    def source(self) -> Source:
        """Where the value comes from: ``cluster``, ``history`` or ``copy``."""
        return self.state.source

    @property
    def index(self) -> int:
        """The revision of the value: the index of the last change that it includes."""
        return self.state.snapshot.revision

    def start(self) -> T:
        """Return the first value, and begin to follow. ``apply`` is not called for this value.

        :raises Invalid: when the keys are invalid, and no earlier settings are known.
        :raises ClientError: when no node answers or the token is refused, and there is no copy.
        """
        start = None
        try:
            start = Start(self._remote, self._copy, self._parse, self._timings)
            self.state, rejected = start.run()
        except BaseException:
            # One report of the invalid keys, so that a program that can't start is listed.
            self._fatal = start.fatal if start else None
            self.close(goodbye=self._fatal is None)
            raise
        self._verdict = _Verdict(self.state, rejected, self._find_unknown(self.state, []))
        process.add(self)
        first = self.current
        self._launch(self._run, 0)
        return first

    def close(self, *, goodbye: bool = True) -> None:
        """Stop following. The value stays, and a call of ``apply`` that has begun continues.

        :param goodbye: False to be listed as lost.
        """
        if (run := self._run).is_over:
            return
        run.closed.set()
        process.members.discard(self)
        self._copy.cancel()
        if (watch := run.watch) is not None:
            watch.close()
        run.reporter.close(goodbye=goodbye)
        self._remote.node.close()

    def after_fork(self) -> None:
        """Continue in the child as a new process, without the parent's sockets and locks."""
        parent, self._run = self._run, self._new_run()
        if parent.watch is not None:
            parent.watch.leave_to_parent()
        self._copy.after_fork()
        # If callbacks were under way, they run again in the child. But a callback that has itself
        # made this fork would then fork without end.
        if parent.thread_id == threading.get_ident() and self.state is not self._verdict.state:
            self._verdict = _Verdict(self.state, None, [])
        process.after_the_fork(partial(self._launch, self._run, self._timings.fork_seconds))

    def _new_run(self) -> _Run:
        return _Run(Reporter(self._remote.node, self._describe, self._timings))

    def _launch(self, run: _Run, report_after_seconds: float) -> None:
        if not run.is_over:
            self._schedule_copy()
            run.reporter.start(report_after_seconds)
            process.in_background("kvorum-settings", self._follow, run)

    def _follow(self, run: _Run) -> None:
        """Read all keys for each new connection. This covers a restore, a replaced cluster,
        a changed permission and a history that no longer reaches back.
        """
        run.thread_id = threading.get_ident()
        pause, failure = self._timings.pause_seconds, None
        while not run.is_over:
            snapshot = None
            try:
                snapshot = self._read()
                if failure is not None:
                    log.info("the settings in %s follow the cluster again", self._prefixes)
                failure = None
                self._offer(run, snapshot)
                run.reporter.wake()  # a node that has restarted has lost the reports
                for number, _ in enumerate(self._stream(run, snapshot)):
                    pause = self._timings.pause_seconds if number else pause
            except ClientError as error:
                if snapshot is None and failure != (error.status == 403) and not run.is_over:
                    failure = error.status == 403
                    log.warning("the settings in %s stay as they are: %s", self._prefixes, error)
            except BaseException as error:  # noqa: BLE001 - this thread must never end
                process.pass_on_kill(error)
                log.error("following %s failed\n%s", self._prefixes, trace(error))  # noqa: TRY400 - the text may show a value
            if not run.is_over:
                # The delay is random, so that the clients of a failed node don't return together.
                run.closed.wait(random.uniform(0, pause))  # noqa: S311 - no secret
            pause = min(2 * pause, 5 * self._timings.pause_seconds)

    def _read(self) -> Snapshot:
        snapshot, node, known = self._remote.read(), self._remote.node, self._verdict.newest
        if snapshot.is_behind(known) or snapshot.is_behind(self.state.snapshot):
            node.avoid(node.url)
            raise ClientError(f"{node.url} has older keys than this process")
        if snapshot.cluster == known.cluster and snapshot.revision < known.revision:
            return replace(snapshot, revision=known.revision)  # the history has dropped a deletion
        return snapshot

    def _stream(self, run: _Run, start: Snapshot) -> Iterator[None]:
        """Offer the changes of one connection, and yield after each event."""
        if run.is_over:
            return
        watch = run.watch = self._remote.watch(start, run.reporter.id)
        with closing(self._remote.follow(watch, start)) as snapshots:
            while not run.is_over and (snapshot := next(snapshots, None)):
                self._offer(run, snapshot)
                yield

    def _offer(self, run: _Run, snapshot: Snapshot) -> None:
        """Put keys into force if they are new and valid, and report the outcome."""
        before, known = self._verdict, self._verdict.newest
        is_known = (known.cluster, known.revision) == (snapshot.cluster, snapshot.revision)
        is_judged = before.rejected or before.state.source == "cluster"
        if snapshot.is_behind(known) or (is_known and is_judged and known.keys == snapshot.keys):
            return
        found = judge(self._prefixes, self._parse, snapshot, "cluster")
        if self._settle and isinstance(found, State) and found.value != before.state.value:
            snapshot = self._settled(run, snapshot, self._settle())
            found = judge(self._prefixes, self._parse, snapshot, "cluster")
        if run.is_over:
            return
        if isinstance(found, State):
            found = self._switch(before.state, found)
        if isinstance(found, Rejected):
            self.state, self._verdict = before.state, before._replace(rejected=found)
            log.warning(
                "revision %d of the settings in %s was rejected: %s; revision %d stays in force",
                *(snapshot.revision, self._prefixes, found.problem, self.index),
            )
        else:
            self._verdict = _Verdict(found, None, self._find_unknown(found, before.unknown))
            log.info("revision %d of the settings in %s is in force", self.index, self._prefixes)
            self._schedule_copy()
        run.reporter.wake(urgent=isinstance(found, Rejected))

    def _settled(self, run: _Run, snapshot: Snapshot, pauses: Iterable[float]) -> Snapshot:
        """Read ahead of the stream. :meth:`_offer` later skips the events that this includes."""
        for seconds in pauses:
            if run.closed.wait(seconds) or (newer := self._read()).revision == snapshot.revision:
                break
            snapshot = newer
        return snapshot

    def _switch(self, old: State[T], new: State[T]) -> State[T] | Rejected:
        if new.keys == old.keys:
            new = replace(new, value=old.value)
        self.state = new
        try:
            if new.value is not old.value and new.value != old.value:
                self._apply(old.value, new.value)
        except BaseException as error:  # noqa: BLE001 - the application's code
            process.pass_on_kill(error)
            self.state = old
            log.error("a callback for %s failed\n%s", self._prefixes, trace(error))  # noqa: TRY400 - the text may show a value
            problem = rejection(error, [*old.keys.values(), *new.keys.values()])
        else:
            return new
        self._undo(new.value, old.value)
        return Rejected(new.snapshot, problem)

    def _schedule_copy(self) -> None:
        if (state := self._verdict.state).source != "copy" and not self._run.is_over:
            self._copy.store_after(self._timings.copy_seconds, state.snapshot, state.value)

    def _find_unknown(self, state: State[T], before: list[str]) -> list[str]:
        found = [shortened(key) for key in self._unknown(state.keys)[: reports.UNKNOWN_KEYS_MAX]]
        if found and found != before:
            named = ", ".join(key + self._hint(key) for key in found)
            log.warning("no field reads these keys in %s: %s", self._prefixes, named)
        return found

    def _describe(self) -> dict[str, Any]:
        who = {"Name": self.name, "Prefixes": self._prefixes.names}
        if self._fatal is not None:
            return {**who, "Index": 0, "Rejected": _described(self._fatal)}
        state, rejected, unknown = self._verdict
        return {
            **who,
            "Cluster": state.snapshot.cluster,
            "Index": state.snapshot.revision,
            "Source": state.source,
            "Rejected": rejected and _described(rejected),
            "Unknown": unknown,
        }


def _described(rejected: Rejected) -> dict[str, Any]:
    return {
        "Index": rejected.snapshot.revision,
        "Key": shortened(rejected.problem.key),
        "Rule": shortened(rejected.problem.rule),
    }
