"""Checks writes, watches, and the history against each other.

Writers send unique values while other clients watch them. An auditor thread reads the history from
every node during the run, before retention can trim it, and performs all checks using
:mod:`.writes_ledger`.
"""

import http.client
import json
import random
import zlib
from base64 import b64decode
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from http import HTTPStatus
from typing import Any

from kvorum.idempotency import IdempotencyKey
from tests.tools.chaos.connection import BACK_OFF_SECONDS, TIMEOUT_SECONDS, Answer, Outcome
from tests.tools.chaos.record import Guarantee, Step
from tests.tools.chaos.run import NothingChecked, Run
from tests.tools.chaos.workloads.writes_ledger import Change, Ledger, Rows, Write

PREFIX = "chaos/writes/"
KEYS = tuple(f"{PREFIX}{folder}/{number}" for folder in "abcd" for number in range(5))
CHANGES = f"/v1/changes?prefix={PREFIX}&consistent&limit=500"
WRITERS = 4
WRITES_PER_SECOND = 30
REPEAT_AFTER_SECONDS = 1.0
"""Writers measure write pauses, so they give up quickly on an unresponsive node."""
PLAIN_TIMEOUT_SECONDS = 9.0
"""Long enough for the non-retrying writer to see a leaderless node's rejection after 7 seconds."""
DELETED_FOLDERS, DELETED_KEYS, LARGE_VALUES, LOST_ANSWERS = 0.01, 0.05, 0.01, 0.03
"""Fractions of all writes. Writers simulate a lost response by retrying an acknowledged write."""
LARGE_BYTES = (10_000, 50_000)
SHOWN_BYTES = 24
STREAM_SECONDS = (1.0, 20.0)
REVISIONS_KEPT = 10
"""Retention removes a key's newest revisions last."""


class Writes:
    """Checks acknowledged writes, watches and the history."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._ledger = Ledger(run)
        self._audited: dict[str, int] = {}
        self._seen: deque[tuple[int, Callable[[], None]]] = deque()
        """Checks queued by watchers, each with the history index that it has to wait for."""

    def clients(self) -> Iterator[Callable[[], None]]:
        """Return the writers, the watching clients and the auditor."""
        answer = self._run.connect("auditor").send_with_retries("GET", CHANGES)
        self._ledger.known = start = _index(answer.expect(200))
        self._audited = defaultdict(lambda: start)
        for number in range(WRITERS):
            yield partial(self._write, f"writer{number}", is_plain=number == 0)
        for number, prefix in enumerate((PREFIX, PREFIX, f"{PREFIX}a/")):
            yield partial(self._follow, f"follower{number}", prefix, start)
        for number, target in enumerate((KEYS[0], KEYS[-1], f"{PREFIX}b/")):
            yield partial(self._poll, f"poller{number}", target)
        yield self._audit_in_turn

    def check(self) -> None:
        """Check the rest of the history, and the last state and revisions at each node."""
        connection = self._run.connect("auditor")
        for node in self._run.urls:
            ask = partial(connection.send_with_retries, "GET", node=node)
            answer = ask(f"/v1/kv/{PREFIX}?recurse&consistent")
            at = max(_index(answer), self._ledger.known)
            step = answer.step(f"GET {PREFIX}")
            self._audit(node, ask)
            self._ledger.check_rows(Guarantee.ONCE, KEYS, at, _rows(answer), step)
            for key in KEYS:
                self._check_revisions(ask, key)
        while self._seen:
            self._seen.popleft()[1]()
        for promise in (Guarantee.ONCE, Guarantee.WATCH, Guarantee.HISTORY):
            if not self._run.record.checked.get(promise.name):
                raise NothingChecked(f"no operation was checked for {promise.name}")

    def _write(self, name: str, *, is_plain: bool) -> None:
        """Send random writes, retrying those with an idempotency key until acknowledged."""
        connection = self._run.connect(name)
        rng = self._run.random(f"{name} writes")
        timeout = PLAIN_TIMEOUT_SECONDS if is_plain else REPEAT_AFTER_SECONDS
        for number in self._run.paced(WRITES_PER_SECOND / WRITERS):
            reason = f"{name}-{number}"
            target, body = _choose(rng, reason)
            write = Write(name, reason, _keys(target), body and _short(body))
            self._ledger.writes[reason] = write
            headers = {"X-Change-Author": name, "X-Change-Reason": reason}
            headers |= {} if is_plain else IdempotencyKey.new().headers
            method = "PUT" if body else "DELETE"
            path = f"/v1/kv/{target}{'?recurse' if target.endswith('/') else ''}"
            send = partial(connection.send, method, path, body, headers, timeout=timeout)
            text = f"{method} {target} for {reason!r}"
            outcomes = {self._attempt(write, text, send())}
            while not (is_plain or write.at or self._run.ended.is_set()):
                outcomes.add(self._attempt(write, text, send()))
            if not is_plain and rng.random() < LOST_ANSWERS:
                other = rng.choice(list(self._run.urls))
                outcomes.add(self._attempt(write, text, send(node=other)))
            if outcomes == {Outcome.REJECTED}:
                write.outcome = Outcome.REJECTED
            self._ledger.finished.append(write)

    def _attempt(self, write: Write, text: str, answer: Answer) -> Outcome:
        """Record the result of one attempt."""
        if answer.outcome is not Outcome.ANSWERED:
            if not write.at:
                step = answer.step(f"{text}: {answer.outcome.value} (status {answer.status})")
                write.steps = (*write.steps[:1], step)
            return answer.outcome
        at = int(answer.expect(200).headers["x-kvorum-index"])
        step = answer.step(f"{text} was acknowledged at index {at}")
        if write.at in {0, at}:
            write.outcome, write.at, write.steps = answer.outcome, at, (*write.steps[:1], step)
        else:
            sentence = "A write with one Idempotency-Key was applied at two indexes."
            self._run.violated(Guarantee.ONCE, sentence, *write.steps, step)
        return answer.outcome

    def _follow(self, name: str, prefix: str, position: int) -> None:
        """Watch for changes, switching nodes periodically and after errors or timeouts."""
        rng = self._run.random(name)
        before: list[Step] = []
        while not self._run.ended.wait(BACK_OFF_SECONDS):
            node = rng.choice(list(self._run.urls))
            opened = self._run.now()
            leave = opened + rng.uniform(*STREAM_SECONDS)
            text = f"the watch that resumed after {position} got"
            for kind, at, data in self._events(name, node, prefix, position):
                now = self._run.now()
                got = [_change(data)] if kind == "change" else []
                step = Step(name, f"{text} a {kind} with the id {at}", now, now, node)
                check = partial(self._ledger.check_event, prefix, position, at, got, *before, step)
                self._seen.append((at, check))
                position = at
                before = [step]
                if now > leave or self._run.ended.is_set():
                    break

    def _events(
        self, name: str, node: str, prefix: str, after: int
    ) -> Iterator[tuple[str, int, Any]]:
        """Yield the type, ID, and data of each complete event in a stream."""
        address = self._run.urls[node].removeprefix("http://")
        called = self._run.now()
        with (
            closing(http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS)) as stream,
            suppress(OSError, http.client.HTTPException),
        ):
            stream.request("GET", f"/v1/watch?prefix={prefix}", None, {"Last-Event-ID": str(after)})
            response = stream.getresponse()
            fields = {}
            if HTTPStatus.OK < response.status < HTTPStatus.TOO_MANY_REQUESTS:
                text = f"the watch after {after} got {response.status} {response.read().decode()}"
                step = Step(name, text, called, self._run.now(), node)
                self._run.violated(Guarantee.WATCH, "A node refused to resume a watch.", step)
            for line in response if response.status == HTTPStatus.OK else ():
                field, _, value = line.decode().partition(": ")
                fields[field] = value.strip()
                if line == b"\n":
                    if "id" in fields:
                        yield fields["event"], int(fields["id"]), json.loads(fields["data"])
                    fields = {}

    def _poll(self, name: str, target: str) -> None:
        """Watch a key or prefix with blocking queries."""
        connection = self._run.connect(name)
        index = 0
        before: list[Step] = []
        path = f"/v1/kv/{target}?{'recurse&' if target.endswith('/') else ''}wait=1s"
        for _ in self._run.paced(4):
            known = self._ledger.known
            answer = connection.send("GET", f"{path}&index={index}", waits=1)
            if answer.outcome is not Outcome.ANSWERED:
                continue
            rows = _rows(answer)
            at = _index(answer)
            step = answer.step(f"GET {target}?index={index} returned the index {at}")
            if at < index:
                sentence = f"The index of a blocking query went back from {index} to {at}."
                self._run.violated(Guarantee.WATCH, sentence, *before, step)
            # The response must also include every change that the auditor saw before the query.
            check = partial(self._ledger.check_rows, Guarantee.WATCH, _keys(target))
            self._seen.append((at, partial(check, max(at, known), rows, step)))
            index = at
            before = [step]

    def _audit_in_turn(self) -> None:
        connection = self._run.connect("auditor")
        for number in self._run.paced(3):
            nodes = list(self._run.urls)  # a test may add nodes meanwhile
            node = nodes[number % len(nodes)]
            self._audit(node, partial(connection.send, "GET", node=node))

    def _audit(self, node: str, ask: Callable[[str], Answer]) -> None:
        """Read new changes from one node, and run the checks that were waiting for them."""
        after = self._audited[node]
        pages = []
        changes: list[Change] = []
        start = ""
        while start is not None:
            page = ask(f"{CHANGES}&since={after}&start={start}")
            if page.outcome is not Outcome.ANSWERED:
                return
            if page.status != HTTPStatus.OK:
                step = page.step(f"GET /v1/changes got {page.status} {page.body.decode()}")
                sentence = f"{node} refused to list the changes after its own index {after}."
                self._run.violated(Guarantee.HISTORY, sentence, step)
                return
            document = page.json()
            pages.append(page)
            changes += map(_change, document["changes"])
            start = document["next"]
        self._audited[node] = until = _index(pages[0])
        read = pages[0].step(f"GET /v1/changes listed the changes from {after + 1} to {until}")
        for write in self._ledger.take_history(after, until, changes[::-1], read)[:3]:
            self._report_missing(ask, write, read)
        self._run.checked(Guarantee.HISTORY, len(pages))
        while self._seen and self._seen[0][0] <= self._ledger.known:
            self._seen.popleft()[1]()

    def _report_missing(self, ask: Callable[[str], Answer], write: Write, read: Step) -> None:
        """Find out whether the cluster has lost a write, or only its entry in the history."""
        key = write.keys[0]
        answer = ask(f"/v1/kv/{key}?raw&consistent&at={write.at}")
        value = _short(answer.body) if answer.status == HTTPStatus.OK else None
        if answer.outcome is Outcome.ANSWERED and value != write.value:
            step = answer.step(f"GET {key}?at={write.at} returned {value} (status {answer.status})")
            sentence = "An acknowledged write is lost: neither the history nor its key shows it."
            self._run.violated(Guarantee.ONCE, sentence, *write.steps, read, step)
        else:
            sentence = "An acknowledged write is missing from the history."
            self._run.violated(Guarantee.HISTORY, sentence, *write.steps, read)

    def _check_revisions(self, ask: Callable[[str], Answer], key: str) -> None:
        # A write with an unknown outcome may still arrive, so the list starts at a known index.
        query = f"consistent&limit={REVISIONS_KEPT}&start={self._ledger.known}"
        answer = ask(f"/v1/history/{key}?{query}").expect(200)
        got = [
            Change(
                revision["Index"],
                revision["Author"],
                revision["Reason"],
                ((key, None, _value(revision["Value"])),),
            )
            for revision in reversed(answer.json()["revisions"])
        ]
        self._ledger.check_revisions(
            key, REVISIONS_KEPT, got, answer.step(f"GET /v1/history/{key}")
        )


def _choose(rng: random.Random, reason: str) -> tuple[str, bytes | None]:
    """Choose a key or prefix and a unique value, or None for a delete."""
    key = rng.choice(KEYS)
    if rng.random() < DELETED_FOLDERS:
        return key[: key.rindex("/") + 1], None
    if rng.random() < DELETED_KEYS:
        return key, None
    padding = rng.randint(*LARGE_BYTES) if rng.random() < LARGE_VALUES else 0
    return key, reason.encode() + rng.randbytes(padding)


def _keys(target: str) -> tuple[str, ...]:
    return tuple(key for key in KEYS if key.startswith(target))


def _short(value: bytes) -> str:
    """Return a short fingerprint of a value, to avoid keeping large values in memory."""
    if len(value) <= SHOWN_BYTES:
        return value.decode(errors="replace")
    return f"{len(value)} bytes with the CRC {zlib.crc32(value):08x}"


def _value(encoded: str | None) -> str | None:
    return None if encoded is None else _short(b64decode(encoded))


def _change(data: Any) -> Change:
    keys = tuple(
        (difference["Key"], _value(difference["Old"]), _value(difference["New"]))
        for difference in data["Keys"]
    )
    return Change(data["Index"], data["Author"], data["Reason"], keys)


def _rows(answer: Answer) -> Rows:
    found = [] if answer.status == HTTPStatus.NOT_FOUND else answer.expect(200).json()
    return {entry["Key"]: (_value(entry["Value"]) or "", entry["ModifyIndex"]) for entry in found}


def _index(answer: Answer) -> int:
    return int(answer.headers["x-consul-index"])
