"""Ordering of log writes, snapshot installs, and the messages that depend on them."""

import asyncio
from collections import deque
from collections.abc import Callable

from raft.core.messages import Message
from raft.core.node import RaftNode
from raft.core.ready import Ready
from raft.core.roles import Role
from raft.errors import RaftError
from raft.ports.storage import LogStore
from raft.runtime.disk import Disk
from raft.runtime.measures import Measure, ignore_duration
from raft.runtime.snapshotter import Snapshotter


class Persister:
    """The stage that persists each Ready and then sends its ``messages_after_persist``.

    All methods run on the event loop thread.

    :param send: passes messages to the transport.
    :param before_install: flushes buffered committed entries, which precede the snapshot.
    :param installed: called with a snapshot's index once it's installed.
    :param schedule: asks the driver to process the next Ready.
    :param fail: called on a fatal error.
    :param measure: called with the duration of each write.
    """

    def __init__(
        self,
        node: RaftNode,
        log_store: LogStore,
        snapshotter: Snapshotter,
        *,
        send: Callable[[tuple[Message, ...]], None],
        before_install: Callable[[], None],
        installed: Callable[[int], None],
        schedule: Callable[[], None],
        fail: Callable[[RaftError], None],
        measure: Measure = ignore_duration,
    ) -> None:
        self.disk = Disk(log_store, asyncio.get_running_loop(), self._on_durable, fail, measure)
        self._node = node
        self._snapshotter = snapshotter
        self._send = send
        self._before_install = before_install
        self._installed = installed
        self._schedule = schedule
        self._fail = fail
        self._deferred: deque[Ready] | None = None
        """Ready objects queued behind a snapshot install, or None if none is in progress."""

    def handle(self, ready: Ready) -> None:
        """Make the changes in ``ready`` durable, after earlier writes."""
        if not ready.must_persist and not ready.messages_after_persist:
            return
        if self._deferred is not None:
            self._deferred.append(ready)
        elif ready.snapshot is not None:
            self._deferred = deque()
            self._before_install()
            self._snapshotter.install(ready, self._on_installed)
        elif not ready.must_persist and self.disk.idle:
            self._send(ready.messages_after_persist)
        else:
            self.disk.persist(ready)

    def _on_installed(self, ready: Ready) -> None:
        """Report that a snapshot is installed, and resume the log writes that waited for it."""
        deferred = self._deferred or deque()
        self._deferred = None
        if ready.snapshot is not None:
            self._installed(ready.snapshot.index)
        self._on_durable([ready])
        for next_ready in deferred:
            self.handle(next_ready)

    def _on_durable(self, readies: list[Ready]) -> None:
        is_candidate = self._node.role is Role.CANDIDATE
        try:
            self._node.advance(readies[-1].number)
        except RaftError as error:
            self._fail(error)
            return
        for ready in readies:
            self._send(ready.messages_after_persist)
        # Skip the driver's next turn if this write only stored uncommitted entries, since there's
        # nothing new to apply. A candidate always needs one, because its own vote may have just won
        # the election.
        entries = readies[0].entries if len(readies) == 1 else ()
        if is_candidate or not entries or entries[0].index <= self._node.commit_index:
            self._schedule()
