"""A simulated cluster with ACLs, and an independent record of what its keys contained.

The client, CLI, web workers, rollout driver, and state machines are real. The Raft log and the
clock are simulated, so a seed always produces the same run.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from random import Random
from sqlite3 import Connection
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest

from kvorum import Client
from service.domain import codec
from service.features.instances import queries
from service.features.instances.routes import reports
from service.features.rollouts import schema_check
from service.store.file_format import to_unsigned
from tests.support.acl_admin import ACL_ENABLED, AclAdmin
from tests.support.api_worker import Worker
from tests.support.command_line import CommandLine
from tests.support.replicas import Replicas
from tests.support.simulated_fleet import Fleet

PROD, STAGING = "prod/", "staging/"
TEAM_WRITES = STAGING, PROD + "a"
"""The prefixes that the team's token can write. It can read everything."""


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
    :ivar before_next_entry: runs once, after a worker's checks and before its command is applied.
    """

    def __init__(self, directory: Path, random: Random, patch: pytest.MonkeyPatch) -> None:
        self.state: State = {}
        self.locked: set[str] = set()
        self.changes: list[Change] = []
        self.before_next_entry: Callable[[], object] | None = None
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

    def call(self, *arguments: Any, **options: Any) -> Any:
        """Send a request to the leader."""
        return self.leader.call(*arguments, **options)

    def elect(self, worker: Worker) -> None:
        super().elect(worker)
        self.fleet.worker = worker
        self.fleet.term += 1

    def live(self, state: State) -> State:
        """Return a state without the keys whose time is up."""
        return {key: it for key, it in state.items() if (it.expires_ms or 2**63) > self.now_ms}

    def _append(self, worker: Worker, entry: bytes | None) -> bytes:
        action, self.before_next_entry = self.before_next_entry, None
        if action:
            action()
        result = super()._append(worker, entry)
        command = entry and codec.decode(entry)[1]
        while hasattr(command, "command") and not hasattr(command, "ttl_ms"):
            command = command.command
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
