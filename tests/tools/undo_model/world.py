"""A simulated cluster with ACLs, and an independent record of what its keys contained.

The client, CLI, web workers, rollout driver, and state machines are real. The Raft log and the
clock are simulated, so a seed always produces the same run.
"""

import json
import time
from base64 import b64encode
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from random import Random
from sqlite3 import Connection
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest

from kvorum import Client
from service.domain import codec
from service.domain.commands import Txn, TxnOperation
from service.domain.history import SetRetention, TrimHistory
from service.domain.origin import Origin
from service.domain.rollouts import EndRollout, PromoteRollout
from service.features.instances import queries
from service.features.instances.routes import reports
from service.features.rollouts import rows, schema_check
from service.store.file_format import to_unsigned
from tests.service.features.rollouts.test_steps import FAILING
from tests.support.acl_admin import ACL_ENABLED, AclAdmin
from tests.support.api_worker import Worker
from tests.support.command_line import CommandLine
from tests.support.replicas import Replicas
from tests.support.simulated_fleet import Fleet

PROD, STAGING = "prod/", "staging/"
TEAM_WRITES = STAGING, PROD + "a"
"""The prefixes that the team's token can write. It can read everything."""
_STATUSES = {403: "forbidden", 413: "too-large"}


class ViolationError(Exception):
    """A broken rule. The message is its kind, optionally followed by a colon and details."""


def require(condition: bool, violation: str) -> None:
    if not condition:
        raise ViolationError(violation)


@dataclass
class Version:
    """A key's content. States share this object until the key changes, so they share renewals."""

    value: bytes
    flags: int
    expires_ms: int | None


State = dict[str, Version]


class Change(NamedTuple):
    """A log entry that changed a key's value, flags, or TTL."""

    at: int
    before: State
    after: State

    @property
    def keys(self) -> list[str]:
        return differing(self.before, self.after)


def differing(one: State, other: State) -> list[str]:
    return sorted(key for key in one | other if one.get(key) != other.get(key))


class World(Replicas):
    """Two replicas, their clients, and one application instance that reads ``prod/``.

    :ivar changes: every change so far, observed by reading the keys after each log entry.
    :ivar trace: the steps so far, to print with a violation.
    :ivar before_next_undo: runs once, between the checks for an undo or promotion and its command.
    """

    def __init__(self, directory: Path, random: Random, patch: pytest.MonkeyPatch) -> None:
        self.state: State = {}
        self.locked: set[str] = set()
        self.changes: list[Change] = []
        self.trace: list[str] = []
        self.before_next_undo: Callable[[], object] | None = None
        super().__init__(directory, random, 2, **ACL_ENABLED)
        patch.setattr(time, "time_ns", lambda: self.now_ms * 10**6)
        patch.setattr(time, "time", lambda: self.now_ms / 1000)
        patch.setattr(queries, "INTERVAL_SECONDS", 0)
        patch.setattr(reports, "INTERVAL_SECONDS", 0)
        patch.setattr(schema_check, "WAIT_SECONDS", None)
        self.acl = AclAdmin(self)
        patch.setenv("KVORUM_HTTP_ADDR", "127.0.0.1:1")  # requests never reach a socket
        patch.setenv("KVORUM_HTTP_TOKEN", self.acl.secret)
        self.cli = CommandLine(SimpleNamespace(call=self.call), directory, patch)  # type: ignore[arg-type]  # follows the leader
        self.admin = Client()
        rules = "".join(f'key_prefix "{name}" {{ policy = "write" }}' for name in TEAM_WRITES)
        team = self.acl.token(rules + 'key_prefix "" { policy = "read" }')
        self.team = Client(token=team["SecretID"])
        self.fleet = Fleet(self.leader, self.acl.secret)
        for worker in self.workers:
            vars(worker.client).update(
                call_feature=self.leader.client.call_feature,
                notify_feature=self.leader.client.notify_feature,
            )
        self.instance = self.fleet.start("app", prefixes=(PROD,))
        session = self.acl.put("/v1/session/create", {"LockDelay": "0s"})[1]
        self.session: str = json.loads(session)["ID"]

    def call(self, *arguments: Any, **options: Any) -> Any:
        """Send a request to the leader."""
        return self.leader.call(*arguments, **options)

    def post(self, uri: str, body: object, token: str | None = None, **headers: str) -> Any:
        """Return the response's document, or else the error's type as a string."""
        reply = self.acl.call("POST", uri, body, token, **headers)
        document = json.loads(reply.body)
        if reply.status == 200:
            return document
        return _STATUSES.get(reply.status) or document["type"].rpartition(":")[2]

    def write(self, writes: Mapping[str, bytes | None], flags: Mapping[str, int] = {}) -> int:
        """Write keys atomically, even in the middle of a request, and return the index."""
        operations = [
            TxnOperation(
                "delete" if it is None else "set", key.encode(), it or b"", flags.get(key, 0)
            )
            for key, it in writes.items()
        ]
        self.propose(Txn(operations))
        return self.index

    def trim(self) -> None:
        """Remove all of the history so far, but keep later changes."""
        self.propose(SetRetention(bytes_max=0))
        for _ in range(3):
            self.propose(TrimHistory(self.now_ms))
        self.propose(SetRetention(bytes_max=10**8))

    def start_rollout(
        self,
        prefix: str,
        writes: Mapping[str, bytes | None],
        flags: Mapping[str, int] = {},
        token: str | None = None,
    ) -> str:
        """Start a rollout that waits to be promoted, and return its ID."""
        keys = [
            {"Key": key, "New": None}
            if it is None
            else {"Key": key, "New": b64encode(it).decode(), "Flags": flags.get(key, 0)}
            for key, it in writes.items()
        ]
        self.fleet.send_report(self.instance)
        body = {"Prefix": prefix, "Keys": keys, "Steps": ["1"], "Bake": "10m"}
        rollout = self.post("/v1/rollouts", body, token)
        require(isinstance(rollout, dict), f"a rollout doesn't start: {rollout}")
        return str(rollout["ID"])

    def rollout_state(self, id_: str) -> str:
        return str(self.fleet.read(lambda connection: rows.find(connection, int(id_))).state)

    def promote(self, id_: str) -> str:
        """Have the leader promote a rollout, and return its state."""
        self.propose(PromoteRollout(int(id_), Origin(reason="a test")))  # its route would wait
        self.fleet.advance(5, lambda: self.rollout_state(id_) != "trying")
        return self.rollout_state(id_)

    def fail(self, id_: str) -> str:
        """Make the instance fail until the leader ends a promoted rollout. Return its state."""
        self.instance.fields.update(FAILING)
        self.fleet.advance(60, lambda: self.rollout_state(id_) != "confirming")
        self.instance.fields.clear()
        self.fleet.wait(70)  # until the failure no longer counts
        return self.rollout_state(id_)

    def finish(self, id_: str) -> None:
        """End a rollout if it's active, without touching its keys."""
        self.propose(EndRollout(int(id_), aborts=False))

    def elect(self, worker: Worker) -> None:
        super().elect(worker)
        self.fleet.worker = worker
        self.fleet.term += 1

    def live(self, state: State) -> State:
        """Return a state without the keys whose time is up."""
        return {key: it for key, it in state.items() if (it.expires_ms or 2**63) > self.now_ms}

    def _append(self, worker: Worker, entry: bytes | None) -> bytes:
        command = entry and codec.decode(entry)[1]
        while hasattr(command, "command") and not hasattr(command, "ttl_ms"):
            command = command.command
        if hasattr(command, "guard") and (action := self.before_next_undo):
            self.before_next_undo = None
            action()
        result = super()._append(worker, entry)
        self._observe(sets_ttl=hasattr(command, "ttl_ms"))
        return result

    def _observe(self, *, sets_ttl: bool) -> None:
        before, self.state, self.locked = self.state, {}, set()
        for name, value, flags, expires_ms, session in self.leader.reader.tables(_read_keys)[0]:
            key, new = name.decode(), Version(value, to_unsigned(flags), expires_ms)
            old = before.get(key)
            is_same = old and (old.value, old.flags) == (new.value, new.flags)
            if old and is_same and sets_ttl and 0 < (old.expires_ms or 0) <= (expires_ms or 0):
                old.expires_ms = expires_ms
            self.state[key] = old if old and old == new else new
            if session:
                self.locked.add(key)
        if self.state != before:
            self.changes.append(Change(self.index, before, self.state))


def _read_keys(connection: Connection) -> list[Any]:
    query = "SELECT key, value, flags, at_ms, session FROM kv LEFT JOIN deadlines USING (key)"
    return connection.execute(query).fetchall()
