"""Model-based test of the history under random writes, reverts, trims, purges, and faults.

The model reads current keys from ``/v1/kv/``, which other tests compare with Consul. Every node's
history must be consistent with those reads. For a longer run::

    KVORUM_TEST_SEEDS=500 pytest tests/service/features/history/test_model.py
"""

import json
import os
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any

import pytest

from service.domain.commands import ReapTombstones
from service.domain.history import SetRetention, TrimHistory
from service.features.history import retention, rows
from service.features.history.removal import RECENT_REVISIONS
from service.features.history.retention import DAY_MS
from tests.support.api_worker import Worker
from tests.support.history_model import Keys, Model, differences, parse_content, parse_diff
from tests.support.history_shares import check_shares
from tests.support.replicas import Replicas

KEYS = ["a/1", "a/2", "a/b/1", "b/1", "b/busy"]
PREFIXES = ["", "a/", "a/b/", "b/"]
SEEDS = int(os.environ.get("KVORUM_TEST_SEEDS", "6"))
STEPS = 250
DAYS = 90


class Run:
    """A sequence of random operations applied to three nodes and the model."""

    def __init__(self, nodes: Replicas, random: Random) -> None:
        self.nodes = nodes
        self.random = random
        self.model = Model()
        self.sessions: list[str] = []
        self.bytes_max = rows.BYTES_DEFAULT
        self.watched = {"": 0, "a/": 0}
        # Each run leaves out some kinds of steps, so that the others reach deeper states.
        steps = [self.put] * 6 + [self.delete, self.transact, self.lock, self.expire, self.trim]
        steps += [self.revert, self.roll_back, self.disturb]
        rare = [self.purge, self.set_rule, self.set_size, self.wait, self.put_many, self.put_many]
        self.steps = steps + random.sample(rare, random.randrange(len(rare) + 1))

    # -- writes --

    def write(self, method: str, uri: str, body: Any = b"") -> Any:
        """Send a request to the leader, and record its effect on the keys in the model."""
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        reason = f"reason {self.nodes.index}"
        headers = {}
        if self.random.random() < 0.3:
            headers["Idempotency_Key"] = reason
        reply = self.nodes.leader.call(method, uri, data, X_Change_Reason=reason, **headers)
        assert reply.status < 500 or b"session" in reply.body, reply
        print(self.nodes.index, method, uri, data[:90], reply.status, reply.body[:150])  # noqa: T201 - shown if the test fails
        self.record(reason)
        return reply

    def record(self, reason: str) -> None:
        """Record the last entry in the model."""
        now = keys_of(self.nodes.leader.call("GET", "/v1/kv/?recurse"))
        self.model.record(self.nodes.index, self.nodes.now_ms, reason, now)
        self.nodes.now_ms += self.random.choice((0, 1, 700))

    def value(self) -> bytes:
        """Pick from a small set of values so that some writes are no-ops."""
        return self.random.choice((b"", b"x", b"y", b"z" * 300))

    def put(self) -> None:
        """Set a key."""
        query = self.random.choice(("", "", "?flags=18446744073709551615", "?cas=0"))
        self.write("PUT", f"/v1/kv/{self.random.choice(KEYS)}{query}", self.value())

    def put_many(self) -> None:
        """Write one key repeatedly."""
        for number in range(self.random.randrange(12)):
            self.write("PUT", "/v1/kv/b/busy", b"%d" % number)

    def delete(self) -> None:
        """Delete a key or a tree."""
        names = KEYS + [f"{prefix}?recurse" for prefix in PREFIXES[1:]]
        self.write("DELETE", f"/v1/kv/{self.random.choice(names)}")

    def transact(self) -> None:
        """Run a transaction that may write a key twice."""
        verbs = self.random.choices(("set", "set", "delete", "delete-tree"), k=4)
        operations = [
            {
                "Verb": verb,
                "Key": self.random.choice(PREFIXES[1:] if verb == "delete-tree" else KEYS[:3]),
                "Value": b64encode(self.value()).decode(),
            }
            for verb in verbs[: self.random.randint(1, 4)]
        ]
        self.write("PUT", "/v1/txn", [{"KV": operation} for operation in operations])

    def lock(self) -> None:
        """Create or end a session, or lock or unlock a key."""
        if not self.sessions:
            body = {"Behavior": self.random.choice(("release", "delete")), "LockDelay": "0s"}
            self.sessions.append(
                json.loads(self.write("PUT", "/v1/session/create", body).body)["ID"]
            )
        verb = self.random.choice(("acquire", "acquire", "release", "destroy"))
        if verb == "destroy":
            self.write("PUT", f"/v1/session/destroy/{self.sessions.pop()}")
        else:
            key = self.random.choice(KEYS)
            self.write("PUT", f"/v1/kv/{key}?{verb}={self.sessions[0]}", self.value())

    def expire(self) -> None:
        """Delete old tombstones. TTLs have their own model, in ``tests/tools/undo_model``."""
        self.nodes.propose(ReapTombstones(self.nodes.index))

    def locked(self) -> set[str]:
        """The keys that a session holds."""
        reply = self.nodes.leader.call("GET", "/v1/kv/?recurse")
        return {entry["Key"] for entry in json.loads(reply.body or b"[]") if "Session" in entry}

    def revert(self) -> None:
        """Revert a recent change."""
        if not self.model.revisions:
            return
        index = self.random.choice(self.model.revisions[-12:]).at
        force = self.random.random() < 0.5
        change = [revision for revision in self.model.revisions if revision.at == index]
        now = self.model.at(self.nodes.index)
        wanted = {
            key: old
            for key, old in (now | {revision.key: revision.old for revision in change}).items()
            if old
        }
        is_gone = any(
            revision[:2] in self.model.trimmed | self.model.valueless for revision in change
        )
        is_stale = not force and any(
            self.model.of(revision.key)[-1] != revision for revision in change
        )
        self.undo("/v1/revert", {"Index": index, "Force": force}, wanted, is_gone, is_stale)

    def roll_back(self) -> None:
        """Roll back a prefix to an earlier index."""
        prefix = self.random.choice(PREFIXES[1:])
        to = self.moment()
        last = self.nodes.index
        seen = last - self.random.choice((0, 0, 3))
        now = self.model.at(last)
        wanted = {key: now[key] for key in now if not key.startswith(prefix)} | self.model.at(
            to, prefix
        )
        body = {"Prefix": prefix, "To": to, "Seen": seen}
        is_stale = bool(self.model.after(seen, prefix))
        if seen >= self.floor(prefix):
            self.undo("/v1/rollback", body, wanted, not self.is_readable(to, prefix), is_stale)

    def undo(self, uri: str, body: dict[str, Any], wanted: Keys, gone: bool, stale: bool) -> None:
        """Check a dry run and the real request against the model. A rejection must be a no-op."""
        now = self.model.at(self.nodes.index)
        expected = differences(now, wanted)
        conflict = stale or not self.locked().isdisjoint(key for key, _, _ in expected)
        allowed = [status for status, holds in ((410, gone), (409, conflict)) if holds] or [200]
        for dry in (True, False):
            reply = self.write("POST", uri, body | {"DryRun": dry})
            assert reply.status in allowed, (body, reply)
            done = reply.status == 200 and not dry
            assert self.model.at(self.nodes.index) == (wanted if done else now)
            if reply.status == 200:
                found = json.loads(reply.body)
                assert (found["Index"], found["Count"]) == (self.nodes.index, len(expected))
                assert [parse_diff(row)[::2] for row in found["Keys"]] == [
                    difference[::2] for difference in expected
                ]

    # -- retention --

    def purge(self) -> None:
        """Purge a revision, a key or a prefix."""
        key = self.random.choice(KEYS)
        prefix = self.random.choice(PREFIXES)
        found = self.model.of(key)
        uri, purged = self.random.choice(
            [(key, found), (f"{prefix}?recurse", self.model.after(0, prefix))]
            + [(f"{key}?revision={revision.at}", found[-1:]) for revision in found[-2:-1]] * 3
        )
        self.write("DELETE", f"/v1/history/{uri}")
        self.model.valueless |= {revision[:2] for revision in purged if revision.old}

    def set_rule(self) -> None:
        """Enable or disable retention of old values for a prefix."""
        prefix = self.random.choice(PREFIXES)
        keep = self.random.choice((True, False, None, None))
        self.write("PUT", "/v1/retention", {"Values": [{"Prefix": prefix, "Keep": keep}]})
        self.model.rules.pop(prefix, None)
        if keep is not None:
            self.model.rules[prefix] = keep

    def set_size(self) -> None:
        """Set the size limit below the API's minimum."""
        self.bytes_max = self.random.choice((0, 4_000, 12_000, 12_000, 20_000, 20_000))
        self.nodes.propose(SetRetention(bytes_max=self.bytes_max))

    def wait(self) -> None:
        """Advance the clock by weeks."""
        self.nodes.now_ms += self.random.randrange(40) * DAY_MS

    def trim(self) -> None:
        """Trim the history, checking that it only loses what the retention rules allow."""
        model = self.model
        now_ms = self.nodes.now_ms
        was_full = self.read(rows.read_meta).bytes > self.bytes_max
        for _ in range(100):
            if self.read(lambda connection: retention.is_due(now_ms, connection)):
                self.nodes.propose(TrimHistory(now_ms))
        assert self.read(rows.read_meta).bytes <= self.bytes_max
        kept = {
            (at, key.decode()): value
            for at, key, value in self.query("SELECT at, key, old FROM revisions")
        }
        old = {
            revision[:2]
            for revision in model.revisions
            if revision.stamp_ms < now_ms - DAYS * DAY_MS
        }
        surplus = {revision[:2] for key in KEYS for revision in model.of(key)[:-RECENT_REVISIONS]}
        for key in KEYS:
            found = model.of(key)
            for revision, later in zip(found, [*found[1:], None], strict=False):
                if revision[:2] in kept:
                    assert later is None or later[:2] in kept, "a key's revisions have a gap"
                    if (
                        revision.old
                        and kept[revision[:2]] is None
                        and revision[:2] not in model.valueless
                    ):
                        assert revision[:2] in old or was_full
                        model.valueless.add(revision[:2])
                elif revision[:2] not in model.trimmed:
                    model.trimmed.add(revision[:2])
                    aged = (later and later[:2] in old) or (
                        not revision.new and revision[:2] in old
                    )
                    assert aged or (
                        was_full and (revision[:2] in surplus or surplus.isdisjoint(kept))
                    )

    def disturb(self) -> None:
        """Change the leader, restart a node, or send it a snapshot."""
        node = self.random.choice(self.nodes.workers)
        fault = self.random.choice(
            (self.nodes.elect, self.nodes.restart, self.nodes.install_snapshot)
        )
        if node is not self.nodes.leader or fault == self.nodes.restart:
            fault(node)
        if fault == self.nodes.elect:
            self.nodes.now_ms += self.random.randint(-2_000, 2_000)

    # -- checks --

    def read(self, query: Any) -> Any:
        """Run a query on the leader's state."""
        return self.nodes.leader.reader.tables(query)[0]

    def query(self, text: str) -> list[Any]:
        """Run SQL on the leader's state."""
        return list(self.read(lambda connection: connection.execute(text).fetchall()))

    def floor(self, prefix: str) -> int:
        """Return the oldest readable index. Only the empty prefix includes non-key changes."""
        others = [] if prefix else self.query("SELECT at FROM forgotten WHERE prefix = x'00'")
        return int(max([self.read(rows.read_meta).floor, *(at for (at,) in others)]))

    def moment(self) -> int:
        """A random index, usually a recent one."""
        return max(0, self.nodes.index - self.random.randrange(self.random.choice((8, 40, 900))))

    def is_readable(self, index: int, prefix: str) -> bool:
        """Return whether a historical read of a prefix is possible."""
        complete = index >= self.floor(prefix) and self.model.is_complete(index, prefix)
        return complete and self.model.has_values(index, prefix)

    def pages(self, node: Worker, uri: str, name: str) -> list[Any] | None:
        """Fetch every page of a listing, or return None if that history is gone."""
        found = []
        start = ""
        while start is not None:
            reply = node.call("GET", f"{uri}&limit={self.random.choice((2, 7, 100))}&start={start}")
            if reply.status == 410:
                return None
            page = json.loads(reply.body)
            found = found + page[name]
            start = page["next"]
        return found

    def check(self) -> None:
        """Compare a random node's responses with the model."""
        node = self.random.choice(self.nodes.workers)
        prefix = self.random.choice(PREFIXES)
        self.nodes.catch_up(node)
        self.check_past(node, prefix, self.moment())
        self.check_difference(node, prefix, self.moment(), self.moment())
        self.check_changes(node, prefix, self.moment())
        self.check_revisions(node, self.random.choice(KEYS))
        self.check_watch(node, self.random.choice(list(self.watched)))

    def check_past(self, node: Worker, prefix: str, index: int) -> None:
        """Check that a historical read is correct or suggests a readable index."""
        reply = node.call("GET", f"/v1/kv/{prefix}?recurse&at={index}")
        assert (reply.status != 410) == self.is_readable(index, prefix), reply
        if reply.status == 410:
            oldest = json.loads(reply.body)["oldest"]
            assert not self.is_readable(oldest - 1, prefix)
            index = self.random.choice((oldest, self.random.randint(oldest, self.nodes.index)))
            reply = node.call("GET", f"/v1/kv/{prefix}?recurse&at={index}")
        assert keys_of(reply) == self.model.at(index, prefix)

    def check_difference(self, node: Worker, prefix: str, old: int, new: int) -> None:
        """Check that any diff returned is correct."""
        found = self.pages(node, f"/v1/diff?prefix={prefix}&from={old}&to={new}", "Keys")
        assert found is not None or not all(self.is_readable(index, prefix) for index in (old, new))
        if found is not None:
            expected = differences(self.model.at(old, prefix), self.model.at(new, prefix))
            assert list(map(parse_diff, found)) == expected

    def expected_changes(self, prefix: str, since: int) -> list[Any]:
        """Return the retained revisions in the format of :func:`revisions_of`."""
        return [
            (revision.at, revision.reason, revision.key, *self.model.shown(revision))
            for revision in self.model.after(since, prefix)
            if revision[:2] not in self.model.trimmed
        ]

    def check_changes(self, node: Worker, prefix: str, since: int) -> None:
        """Check that all retained changes are listed, and that ``since`` never skips any."""
        found = self.pages(node, f"/v1/changes?prefix={prefix}", "changes")
        assert revisions_of(reversed(found or [])) == self.expected_changes(prefix, 0)
        found = self.pages(node, f"/v1/changes?prefix={prefix}&since={since}", "changes")
        assert (found is not None) == (
            since >= self.floor(prefix) and self.model.is_complete(since, prefix)
        )
        if found is not None:
            assert revisions_of(reversed(found)) == self.expected_changes(prefix, since)

    def check_revisions(self, node: Worker, key: str) -> None:
        """Check that a key's history has every retained revision and the current value."""
        found = self.pages(node, f"/v1/history/{key}?", "revisions") or []
        revisions = self.model.of(key)
        kept = [revision for revision in revisions if revision[:2] not in self.model.trimmed]
        current = [revision for revision in revisions[-1:] if revision.new]
        assert [
            (revision["Index"], parse_content(revision, "Value", "Flags"))
            for revision in reversed(found)
        ] == [(revision.at, self.model.shown(revision)[1]) for revision in kept or current]

    def check_watch(self, node: Worker, prefix: str) -> None:
        """Check that a watch resumed on this node gets each missed change exactly once."""
        position = self.watched[prefix]
        if position < self.floor(prefix) or not self.model.is_complete(position, prefix):
            assert node.call("GET", f"/v1/watch?prefix={prefix}&since={position}").status == 410
            self.watched[prefix] = self.nodes.index
            return
        expected = self.expected_changes(prefix, position)
        found = []
        wanted = self.random.choice((len(expected), self.random.randint(0, len(expected))))
        uri = f"/v1/watch?prefix={prefix}&since=0"
        with closing(node.open("GET", uri, Last_Event_ID=str(position))) as pieces:
            events = events_of(pieces)
            while len(found) < wanted:  # then the connection breaks
                event = next(events)
                found += revisions_of([json.loads(event["data"])] * (event["event"] == "change"))
                self.watched[prefix] = int(event["id"])
        assert found == [row for row in expected if row[0] <= self.watched[prefix]]

    def check_tables(self) -> None:
        """Check that all nodes have the same state and an accurate history size."""
        for node in self.nodes.workers:
            self.nodes.catch_up(node)
        assert len({node.agent.machine.digest() for node in self.nodes.workers}) == 1
        self.read(check_shares)
        assert not self.query(
            "SELECT at FROM changes WHERE kind = 'keys' EXCEPT SELECT at FROM revisions"
        )


def keys_of(reply: Any) -> Keys:
    """Read a listing in Consul's format."""
    assert reply.status in (200, 404), reply
    return {
        entry["Key"]: (b64decode(entry["Value"] or ""), entry["Flags"])
        for entry in json.loads(reply.body or b"[]")
    }


def events_of(pieces: Iterator[bytes]) -> Iterator[dict[str, str]]:
    """Read server-sent events."""
    rest = ""
    for piece in pieces:
        *complete, rest = (rest + piece.decode()).split("\n\n")
        for event in complete:
            yield dict(line.split(": ", 1) for line in event.splitlines())


def revisions_of(changes: Any) -> list[Any]:
    """List the keys of some changes."""
    return [
        (change["Index"], change["Reason"], *parse_diff(key))
        for change in changes
        for key in change["Keys"]
    ]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEEDS))
def test_history_on_all_nodes_matches_a_reference_model_after_random_operations(
    tmp_path: Path, seed: int
) -> None:
    """Every response is correct, and reads only fail if the data is really gone."""
    random = Random(seed)
    with closing(Replicas(tmp_path, random)) as nodes:
        run = Run(nodes, random)
        for step in range(STEPS):
            random.choice(run.steps)()
            if step % 5 == 0:
                run.check()
        run.check_tables()
