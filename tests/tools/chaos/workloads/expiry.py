"""Checks that keys with short TTLs expire on time.

Each client writes a key, occasionally renews it, and polls until it's gone. If the returned expiry
time shows that the leader's clock was skewed, the guarantee doesn't apply and the client abandons
the key.
"""

import time
from collections.abc import Callable, Iterable
from datetime import datetime
from functools import partial
from typing import NamedTuple

from tests.tools.chaos.connection import RETRY_SECONDS, Answer, Outcome
from tests.tools.chaos.record import Guarantee, Step
from tests.tools.chaos.run import NothingChecked, Run

PREFIX = "chaos/expiry/"
CLIENTS = 6
REQUESTS_PER_SECOND = 3
RENEWAL_SHARE = 0.1
TOLERANCE_SECONDS = 0.1
"""The allowed wall-clock skew between containers and clients."""
CLOCK_MARGIN_SECONDS = 3.0
"""A node may use a wrong time for this long after its clock was corrected."""
EXPIRES = "x-kvorum-expires"


class Lease(NamedTuple):
    """An acknowledged write with a TTL.

    :ivar deadline: the expiry time, in seconds since the run started.
    :ivar expires: the raw header value.
    """

    key: str
    ttl: int
    deadline: float
    expires: str
    etag: str
    step: Step


class Expiry:
    """The key expiry workload."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._must_expire: dict[str, Step] = {}

    def clients(self) -> Iterable[Callable[[], None]]:
        """Return the clients."""
        return [partial(self._keep, f"expiry{number}") for number in range(CLIENTS)]

    def check(self) -> None:
        """Check that every key with an accurate expiry time eventually disappears."""
        run = self._run
        connection = self._run.connect("expiry")
        if not self._must_expire:
            raise NothingChecked("no key with a TTL was written")
        give_up_at = run.now() + RETRY_SECONDS
        while True:
            answer = connection.send_with_retries("GET", f"/v1/kv/{PREFIX}?keys&consistent")
            listed = answer.expect(200, 404).json() if answer.status != 404 else ()
            if not (key := min(self._must_expire.keys() & listed, default="")):
                return
            if answer.called > give_up_at:
                sentence = f"{key} still exists long after its deadline."
                self._violated(sentence, self._must_expire[key], answer.step(f"{key} is listed"))
                return
            time.sleep(0.2)

    def judge_write(self, lease: Lease, before: Lease | None) -> bool:
        """Check a write or renewal, and return whether its expiry time is accurate."""
        step = lease.step
        returned = lease.step.returned or 0
        written = lease.deadline - lease.ttl
        if not step.called - TOLERANCE_SECONDS <= written <= returned + TOLERANCE_SECONDS:
            sentence = f"The deadline of {lease.key} is not the time of the write plus the TTL."
            self._violated_with_right_clocks(sentence, step)
            return False
        if before and returned < before.deadline - TOLERANCE_SECONDS and lease.etag != before.etag:
            sentence = f"{lease.key} was renewed before its deadline, but had already expired."
            self._violated_with_right_clocks(sentence, before.step, step)
        self._run.checked(Guarantee.EXPIRY)
        return True

    def judge_read(self, lease: Lease, answer: Answer) -> None:
        """Check a read that followed the latest write of its key."""
        key = lease.key
        early = lease.deadline - answer.returned
        if answer.status == 404 and early > TOLERANCE_SECONDS:
            sentence = f"{key} was missing {early:.1f} s before its deadline."
            self._violated_with_right_clocks(sentence, lease.step, answer.step(f"{key} is missing"))
        elif answer.status == 200 and (expires := answer.headers.get(EXPIRES)) != lease.expires:
            sentence = f"The deadline of {key} changed without a write."
            self._violated(sentence, lease.step, answer.step(f"{key} has the deadline {expires}"))
        self._run.checked(Guarantee.EXPIRY)

    def _keep(self, name: str) -> None:
        run = self._run
        lease = None
        connection = run.connect(name)
        rng = run.random(name)
        for number in run.paced(REQUESTS_PER_SECOND):
            if lease and rng.random() > RENEWAL_SHARE:
                answer = connection.send("GET", f"/v1/kv/{lease.key}?consistent")
                if answer.outcome is Outcome.ANSWERED:
                    self.judge_read(lease, answer.expect(200, 404))
                    lease = lease if answer.status == 200 else None
                continue
            key, ttl = lease[:2] if lease else (f"{PREFIX}{name}-{number}", rng.randint(2, 4))
            self._must_expire.pop(key, None)
            answer = connection.settle(f"/v1/kv/{key}?ttl={ttl}s", b"on", run.ended)
            if answer.outcome is Outcome.ANSWERED:
                written = self._lease(key, ttl, answer.expect(200))
                lease = written if self.judge_write(written, lease) else None
                if lease:
                    self._must_expire[key] = lease.step

    def _lease(self, key: str, ttl: int, answer: Answer) -> Lease:
        expires = answer.headers[EXPIRES]
        etag = answer.headers["etag"]
        deadline = datetime.fromisoformat(expires).timestamp() - self._began_at()
        text = f"PUT {key}?ttl={ttl}s set the deadline {deadline:.2f} s and the ETag {etag}"
        return Lease(key, ttl, deadline, expires, etag, answer.step(text))

    def _began_at(self) -> float:
        """Return the run's wall-clock start time, allowing for host clock adjustments."""
        while True:
            before = self._run.now()
            time_of_day = time.time()
            after = self._run.now()
            if after - before < TOLERANCE_SECONDS / 10:  # else the thread was interrupted
                return time_of_day - before

    def _violated_with_right_clocks(self, sentence: str, *steps: Step) -> None:
        if self._run.clocks_were_right(steps[0].called - CLOCK_MARGIN_SECONDS, self._run.now()):
            self._violated(sentence, *steps)

    def _violated(self, sentence: str, *steps: Step) -> None:
        self._run.violated(Guarantee.EXPIRY, sentence, *steps)
