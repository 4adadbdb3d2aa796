"""A lock that one process at a time holds."""

import logging
import math
import os
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Self

from kvorum.errors import UNKNOWN, ClientError, Conflict, LockLost, LockTimeout, Unreachable
from kvorum.locks.claim import LOCK_FLAGS, Claim, LockState, Terms, now
from kvorum.locks.tenure import Loss, Tenure, pause_seconds
from kvorum.transport.connection import Connection

_WAIT_SECONDS = 5.0
"""The length of a candidate's blocking query. A silent node delays the candidate this long."""

log = logging.getLogger("kvorum")


class Lock:
    """A lock on a key. Create it with :meth:`Client.lock`, and use it in a ``with`` block.

    The lock is not reentrant, and each thread that competes needs its own object. After a fork, the
    lock stays with the parent: the child sees it as lost, and never renews or releases it.
    """

    def __init__(
        self,
        node: Connection,
        terms: Terms,
        timeout: float | None,
        on_lost: Callable[[LockLost], object] | None,
    ) -> None:
        terms.check()
        if timeout is not None and not timeout >= 0:
            raise ValueError(f"timeout is {timeout}; expected 0 or more seconds, or None")
        self.key = terms.key
        self._node = node
        self._terms = terms
        self._on_lost = on_lost
        self._timeout = math.inf if timeout is None else timeout
        self._tenure: Tenure | None = None
        self._user = 0  # the process that is acquiring or holding the lock
        self._closed = threading.Event()

    @property
    def token(self) -> int:
        """The fencing token. It is larger than that of every earlier holder, even if the key was
        deleted in between. Send it with each write to the resource that the lock protects, and let
        the resource refuse a token that is smaller than one that it has seen.
        """
        return self._latest().token

    @property
    def lost(self) -> Loss:
        """An event that is set when the lock is lost. A release does not set it."""
        return self._latest().lost

    def check(self) -> None:
        """Raise :class:`LockLost` if the lock is lost. This sends no request."""
        if (tenure := self._latest()).lost:
            raise self._error(tenure.reason)

    def acquire(self) -> None:
        """Wait for the lock, also through elections and outages.

        :raises LockTimeout: when the timeout has passed.
        :raises Conflict: when the key exists, and is not a lock.
        :raises ClientError: when no node accepts the first connection, or a permission is missing.
        """
        if self._user == os.getpid():
            raise RuntimeError(f"this object for the lock {self.key!r} is already in use")
        self._user, self._closed = os.getpid(), threading.Event()
        name = self._terms.name or f"process {os.getpid()} on {socket.gethostname()}"
        claim = Claim(self._node, self._terms._replace(name=name))
        self._node.close_with(self)
        try:
            tenure = self._tenure = Tenure(claim, self._compete(claim))
        except BaseException:
            self._user = 0
            if claim.session:  # an attempt with an unknown outcome may have locked the key
                with suppress(ClientError):
                    claim.unlock(patient=False)
                    claim.destroy()
            raise
        tenure.start(lambda: self._on_lost and self._on_lost(self._error(tenure.reason)))

    def release(self) -> None:
        """Release the lock, so that a waiting client gets it at once. If no node can be reached,
        log a warning; the lock then expires. Do nothing if this process has not acquired the lock.

        :raises LockLost: when the lock was lost before this call.
        """
        if self._user != os.getpid():
            return
        tenure = self._latest()
        self._user = 0
        tenure.end()
        try:
            if not tenure.claim.unlock(patient=not tenure.lost):
                tenure.reason = tenure.reason or "its key was deleted, or its session has ended"
                tenure.lost.set()
        except ClientError as error:
            if not tenure.lost:
                log.warning("the lock %r may stay held until it expires: %s", self.key, error)
        else:
            with suppress(ClientError):  # the session holds nothing, and expires
                tenure.claim.destroy()
        self.check()

    def close(self) -> None:
        """Abandon the lock: a waiting :meth:`acquire` fails within seconds, and a held lock counts
        as lost. Any thread may call this method. Closing the client calls it, too.
        """
        self._closed.set()
        if self._tenure is not None and not self._tenure.is_inherited:
            self._tenure.lose("it was closed, or its client was")

    def __enter__(self) -> Self:
        self.acquire()
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        try:
            self.release()
        except LockLost as loss:
            # An exit or a return from a generator would hide the loss. An error must stay visible.
            if error is None or isinstance(error, SystemExit | GeneratorExit):
                raise
            if not isinstance(error, LockLost):
                error.add_note(str(loss))

    def _latest(self) -> Tenure:
        if self._tenure is None:
            raise RuntimeError(f"the lock {self.key!r} was not acquired yet")
        return self._tenure

    def _error(self, reason: str) -> LockLost:
        return LockLost(f"the lock {self.key!r} was lost: {reason}")

    def _compete(self, claim: Claim) -> LockState:
        """Try to acquire the lock until the timeout, and return the state of the locked key.
        Success is always confirmed by reading the key, so a lost response does no harm.
        """
        give_up_at = now() + self._timeout
        seen = LockState(0)
        has_warned = False
        while not self._closed.is_set():
            try:
                seconds = min(_WAIT_SECONDS, give_up_at - now())
                seen = claim.look(seen.cursor if seen.session else 0, max(0, seconds))
                if seen.flags == LOCK_FLAGS and seen.session in {"", claim.session}:
                    seen = self._attempt(claim, seen)
                if seen.session and seen.session == claim.session:
                    return seen
                obstacle = "another client holds it" if seen.session else "its lock delay lasts"
            except ClientError as error:
                is_first = not (seen.cursor or has_warned)
                may_pass = error.retryable or error.outcome == UNKNOWN
                if not may_pass or (is_first and isinstance(error, Unreachable)):
                    raise
                if not has_warned:
                    log.warning("still trying to get the lock %r: %s", self.key, error)
                seen = LockState(0)
                obstacle = str(error)
                has_warned = True
                claim.renewed_at = -math.inf  # the session may be the problem
            if seen.flags != LOCK_FLAGS:
                raise Conflict(
                    f"the key {self.key!r} is not a lock, and locking would erase its value; choose"
                    " another key, or delete this one",
                    problem={"keys": [self.key]},
                )
            if now() >= give_up_at:
                raise LockTimeout(
                    f"the lock {self.key!r} was not acquired within {self._timeout:g} s: {obstacle}"
                )
            if not seen.session:  # no change of the key announces the end of a lock delay
                self._closed.wait(min(pause_seconds(), give_up_at - now()))
        raise ClientError(f"the lock {self.key!r} was closed before it was acquired")

    def _attempt(self, claim: Claim, seen: LockState) -> LockState:
        """Create or renew the session if necessary, and try to lock the key. A waiting client
        renews its session only here, so it causes no writes while another client holds the lock.
        """
        if claim.age > claim.terms.ttl / 4:
            claim.refresh()
        if seen.session != claim.session:
            claim.acquire()
        seen = claim.look()
        if seen.session == claim.session and claim.age > claim.terms.ttl / 2:
            raise ClientError("the nodes answer too slowly")  # the next round renews first
        return seen
