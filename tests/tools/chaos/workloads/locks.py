"""Checks mutual exclusion for both raw sessions and ``client.lock``.

Session clients retry each write until they know its result and index, so the final check can trace
each lock through the log. ``client.lock`` holders are occasionally disconnected.
"""

import json
import logging
import math
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from functools import partial

from kvorum import Client, ClientError, LockLost
from kvorum.errors import UNKNOWN
from tests.support.relay import Relay
from tests.tools.chaos.connection import RETRY_SECONDS, Answer, Outcome
from tests.tools.chaos.record import Guarantee, Step
from tests.tools.chaos.run import NothingChecked, Run
from tests.tools.chaos.workloads import lock_rules
from tests.tools.chaos.workloads.lock_rules import TTL_SECONDS, AssumedHold, Attempt, Session

PREFIX = "chaos/locks/"
KEYS = [f"{PREFIX}{letter}" for letter in "abcd"]
CONTENDERS = 5
CANDIDATES = 2
ABANDON_SHARE, DESTROY_SHARE, CUT_SHARE = 0.02, 0.1, 0.1
"""Weights for the ways to give up a lock. An abandoned lock stays held for twice the TTL."""
INDEX = "x-kvorum-index"

logging.getLogger("kvorum").addHandler(logging.NullHandler())  # each fault causes warnings


class Locks:
    """The lock workload.

    :ivar doubt: the send time of the earliest write whose outcome was never learned.
    """

    def __init__(self, run: Run) -> None:
        self.run = run
        self.doubt = math.inf
        self.attempts: dict[str, list[Attempt]] = {key: [] for key in KEYS}
        self.beliefs: list[AssumedHold] = []

    def clients(self) -> Iterable[Callable[[], None]]:
        """Return the clients."""
        yield from (Contender(self, f"session{number}").work for number in range(CONTENDERS))
        yield from (partial(self._compete, f"lock{number}") for number in range(CANDIDATES))

    def check(self) -> None:
        """Check the order of the holders, and that all sessions end and free their locks."""
        if not (self.beliefs or any(self.attempts.values())):
            raise NothingChecked("no lock was taken")
        findings = list(lock_rules.judge_beliefs(self.beliefs))
        self.run.checked(Guarantee.LOCKS, len(self.beliefs))
        for attempts in self.attempts.values():
            holder = None
            for attempt in sorted(attempts, key=lambda attempt: attempt.index):
                if (attempt.step.returned or 0) > self.doubt:
                    break
                if holder:
                    findings += lock_rules.judge_attempt(holder, attempt)
                    self.run.checked(Guarantee.LOCKS)
                holder = attempt if attempt.won else holder
        for sentence, steps in findings:
            self.run.violated(Guarantee.LOCKS, sentence, *steps)
        self._await_freedom()

    def _await_freedom(self) -> None:
        """Wait until all sessions have expired and a new session can acquire each lock."""
        connection = self.run.connect("locks")
        give_up_at = self.run.now() + 2 * TTL_SECONDS + RETRY_SECONDS

        def expect(method: str, path: str, is_done: Callable[[bytes], bool]) -> None:
            while not is_done(
                (answer := connection.send_with_retries(method, path).expect(200)).body
            ):
                if answer.called > give_up_at:
                    sentence = "A session or a lock remains long after its client has left."
                    step = answer.step(f"{method} {path} returned {answer.body[:200].decode()}")
                    self.run.violated(Guarantee.LOCKS, sentence, step)
                    return
                time.sleep(0.5)

        expect("GET", "/v1/session/list?consistent", lambda body: PREFIX.encode() not in body)
        id_ = connection.send_with_retries(
            "PUT", "/v1/session/create", b'{"LockDelay": "0s"}'
        ).json()["ID"]
        for key in KEYS:
            expect("PUT", f"/v1/kv/{key}?acquire={id_}", json.loads)
        connection.send_with_retries("PUT", f"/v1/session/destroy/{id_}")

    def _compete(self, name: str) -> None:
        """Acquire ``client.lock`` repeatedly, connecting to the nodes through relays."""
        run = self.run
        rng = self.run.random(name)
        with ExitStack() as stack:
            relays = [stack.enter_context(Relay(url)) for url in run.urls.values()]
            addresses = [relay.address for relay in rng.sample(relays, len(relays))]
            client = stack.enter_context(Client(addresses, retry_seconds=1, environ={}))
            while not run.ended.wait(rng.uniform(0.1, 1)):
                try:
                    self._hold(client, name, relays if rng.random() < CUT_SHARE else [])
                except LockLost:
                    continue  # expected after a disconnection
                except ClientError as error:
                    if not (error.retryable or error.outcome == UNKNOWN):
                        raise

    def _hold(self, client: Client, name: str, cut: list[Relay]) -> None:
        """Hold the lock for two seconds or, if disconnected, until the client notices."""
        run = self.run
        key = f"{PREFIX}client"
        with client.lock(key, timeout=3, ttl=TTL_SECONDS, lock_delay=1, name=PREFIX) as lock:
            began = run.now()
            believed = None
            for relay in cut:
                relay.silent = True
            while (asked := run.now()) < began + (4 * TTL_SECONDS if cut else 2) and not lock.lost:
                believed = asked
                if run.ended.wait(0.1):
                    break
            for relay in cut:
                relay.silent = False
            text = f"held {key} with the token {lock.token}{', cut off' if cut else ''}"
            self.beliefs.append(AssumedHold(lock.token, Step(name, text, began, believed)))


class Contender:
    """A client with one session at a time."""

    def __init__(self, locks: Locks, name: str) -> None:
        self._locks = locks
        self._run = locks.run
        self._connection = locks.run.connect(name)
        self._rng = locks.run.random(name)

    def work(self) -> None:
        """Create and use sessions until the run ends."""
        while not self._run.ended.is_set():
            behavior = self._rng.choice(("release", "delete"))
            delay = self._rng.choice((0, 1, 3))
            terms = {"TTL": f"{TTL_SECONDS}s", "Behavior": behavior, "LockDelay": f"{delay}s"}
            body = json.dumps({"Name": PREFIX, **terms}).encode()
            if answer := self._write("/v1/session/create", body):
                id_ = answer.json()["ID"]
                step = answer.step(f"created the session {id_[:8]} with {terms}")
                self._use(Session(id_, behavior, delay, step))

    def _use(self, session: Session) -> None:
        """Acquire and release locks until the session ends or is abandoned."""
        renew_after = self._rng.uniform(0.2, 0.8) * TTL_SECONDS
        while self._pause():
            if self._run.now() > session.renewed.called + renew_after and not self._renew(session):
                return
            key = self._rng.choice(KEYS)
            fate = self._rng.random()
            if not (attempt := self._acquire(session, key)):
                return
            if not attempt.won:
                continue
            if not self._look(attempt, key) or fate < ABANDON_SHARE:
                return
            if fate > 1 - DESTROY_SHARE or not self._pause():
                break
            if not self._release(attempt, key):
                return
        if answer := self._write(f"/v1/session/destroy/{session.id}"):
            session.destroyed = answer.step(f"destroyed the session {session.id[:8]}")

    def _renew(self, session: Session) -> bool:
        answer = self._connection.send("PUT", f"/v1/session/renew/{session.id}")
        if answer.outcome is not Outcome.ANSWERED:
            return True
        self._run.checked(Guarantee.LOCKS)
        if answer.expect(200, 404).status == 404:
            return self._ended(session, answer.step("the renewal found no session"))
        session.renewed = answer.step(f"renewed the session {session.id[:8]}")
        return True

    def _acquire(self, session: Session, key: str) -> Attempt | None:
        if not (answer := self._write(f"/v1/kv/{key}?acquire={session.id}")):
            return None
        if answer.status != 200:
            self._ended(session, answer.step(f"the request for {key} found no session"))
            return None
        index = int(answer.headers[INDEX])
        won = answer.json()
        text = f"the session {session.id[:8]} {'got' if won else 'was refused'} {key}"
        attempt = Attempt(index, answer.step(f"{text} at index {index}"), session, won)
        self._locks.attempts[key].append(attempt)
        return attempt

    def _look(self, attempt: Attempt, key: str) -> bool:
        answer = self._connection.send("GET", f"/v1/kv/{key}?consistent")
        if answer.outcome is not Outcome.ANSWERED:
            return True
        self._run.checked(Guarantee.LOCKS)
        (row,) = json.loads(answer.expect(200, 404).body or "[{}]")
        if (row.get("Session"), row.get("ModifyIndex")) != (attempt.session.id, attempt.index):
            return self._ended(attempt.session, attempt.step, answer.step(f"read {key} as {row}"))
        attempt.lock_index = row["LockIndex"]
        return True

    def _release(self, attempt: Attempt, key: str) -> bool:
        if not (answer := self._write(f"/v1/kv/{key}?release={attempt.session.id}")):
            return False
        self._run.checked(Guarantee.LOCKS)
        if not answer.json():
            return self._ended(attempt.session, attempt.step, answer.step("the release failed"))
        index = int(answer.headers[INDEX])
        attempt.released = index, answer.step(f"released {key} at index {index}")
        return True

    def _ended(self, session: Session, *steps: Step) -> bool:
        """Check that a session that just disappeared didn't expire early. Always return False."""
        if (early := session.lives_until - (steps[-1].returned or 0)) > 0:
            sentence = f"A session ended or lost its lock {early:.1f} s before its TTL was over."
            self._run.violated(Guarantee.LOCKS, sentence, session.renewed, *steps)
        return False

    def _write(self, path: str, body: bytes = b"") -> Answer | None:
        """Return a write's result, or None if the run ended first."""
        answer = self._connection.settle(path, body, self._run.ended)
        if answer.outcome is Outcome.ANSWERED:
            return answer.expect(200, 500)
        self._locks.doubt = min(self._locks.doubt, answer.called)
        return None

    def _pause(self) -> bool:
        return not self._run.ended.wait(self._rng.uniform(0.2, 1.8))
