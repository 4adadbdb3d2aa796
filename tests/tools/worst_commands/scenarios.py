"""The states that make commands expensive, and the commands to measure in each.

A scenario builds its state, and yields each command that should be measured and applied.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path

from service.domain import codec, commands, rollouts
from service.domain.acl import login
from service.domain.acl.records import Token
from service.domain.catalog.autopilot import AutopilotConfiguration
from service.domain.catalog.servers import ServerRecord
from service.domain.commands import Command, KvDeleteTree, KvLock, KvPut, Txn, TxnOperation
from service.domain.conditions import Condition
from service.domain.entries import Row, Session
from service.domain.history import (
    PATTERNS_MAX,
    Guard,
    Purge,
    Revert,
    Rollback,
    SetRetention,
    TrimHistory,
)
from service.domain.levels import FEATURE_LEVEL
from service.features.history import errors, undo
from service.features.login.rows import IDENTITIES_MAX, LOGINS_MAX
from service.store.rows import acl as acl_rows
from service.store.rows import sessions as session_rows
from tests.support.state_node import STAMP_MS, Node

MIB = 1024 * 1024
VALUE_BYTES, NAME_BYTES, ENTRY_BYTES = 512 * 1024, 64 * 1024, MIB - 4096
ROLLOUT_KEYS = 10_000
FOLDER = b"f/"
SESSION = "00000000-0000-0000-0000-000000000001"
RESTORES = ["superseded", "abandoned", "committed"]
LONG_AGO_MS = 100 * 24 * 3_600_000
"""The state is built this long before the measured commands, so everything in it is due."""
Commands = Iterator[Command]


class State:
    """A node that scenarios fill, without a memory cap.

    :ivar size: how many bytes to store, wherever no limit bounds them.
    """

    def __init__(self, folder: Path, size: int) -> None:
        self.node, self.size = Node(folder), size

    @property
    def index(self) -> int:
        return self.node.machine.data_index

    def apply(
        self, stream: Iterable[Command], *, batch: int = 32, age_ms: int = LONG_AGO_MS
    ) -> int:
        """Apply commands, and return the last one's index."""
        machine, remaining = self.node.machine, iter(stream)
        while chunk := [*islice(remaining, batch)]:
            encoded = (codec.stamp(codec.encode(it), STAMP_MS - age_ms) for it in chunk)
            first = machine.applied_index + 1
            machine.apply([(at, 1, data) for at, data in enumerate(encoded, first)], awaited=False)
            if machine.checkpoint_due():
                machine.checkpoint()
        return self.index

    def acl_indexes(self) -> dict[str, int]:
        return self.node.reader.tables(acl_rows.indexes)[0]

    @contextmanager
    def closed(self) -> Iterator[None]:
        """Let another process open the state."""
        self.node.close()
        yield
        self.node = Node(self.node.directory)

    def close(self) -> None:
        self.node.close()


def _names(count: int, length: int = 0) -> list[bytes]:
    return [(FOLDER + b"%06d" % number).ljust(length, b"x") for number in range(count)]


def _lock(state: State, keys: list[bytes], value: bytes, behavior: str) -> None:
    """Have one session, with a TTL and a lock delay, lock all the keys."""
    session = Session(SESSION, "", "n1", 15 * 10**9, behavior, "10s", 10**10, None, None)
    state.apply([commands.SessionCreate(session)])
    state.apply(KvLock(TxnOperation("lock", key, value, session=SESSION)) for key in keys)


def end_sessions(state: State, keys: list[bytes], value: bytes) -> Commands:
    """End a session that releases the keys, and one that deletes them."""
    _lock(state, keys, value, "release")
    yield commands.SessionDestroy(SESSION)
    ended = state.index
    state.apply(commands.EndLockDelay(key, ended) for key in keys)
    _lock(state, keys, value, "delete")
    renewed = state.node.reader.tables(lambda it: session_rows.renewed_index(it, SESSION))[0]
    yield commands.SessionExpire(SESSION, renewed)


def _roll_out_deletion(state: State, keys: list[bytes]) -> Commands:
    """Delete keys in a rollout, which pins their old values, and abort it. Then confirm one."""
    deletions = [rollouts.NewValue(key[len(FOLDER) :], None) for key in keys[:ROLLOUT_KEYS]]
    canaries = [rollouts.Instance("canary", [])]
    for aborts in (True, False):
        yield rollouts.StartRollout(FOLDER, deletions, ["1"], 1_000, chosen=canaries, total=1)
        id_ = state.index
        yield rollouts.WriteRollout(id_, 1, [], 0, 0, guard=_guard(state))
        if aborts:
            yield rollouts.EndRollout(id_, aborts=True, guard=_guard(state))
        else:
            yield Purge(FOLDER, tree=True)
            yield rollouts.PromoteRollout(id_)


def _guard(state: State) -> Guard:
    """Return a guard that holds, and whose patterns all cover the folder."""
    patterns = [(FOLDER, b"%d" % number) for number in range(PATTERNS_MAX)]
    return Guard(state.index, patterns, patterns)


def restore(state: State, keys: list[bytes], value: bytes, ids: list[str]) -> Commands:
    """Stage the keys, as locked by a session that's missing, and then commit or discard them."""
    per_part = max(1, ENTRY_BYTES // (len(keys[0]) + len(value) + 64))
    starts = range(0, len(keys), per_part)
    for id_ in ids:
        yield commands.RestoreBegin(id_)
        state.apply(
            commands.RestorePart(
                id_,
                number,
                [Row(key, value, 0, 1, SESSION, 1, 1) for key in keys[at : at + per_part]],
            )
            for number, at in enumerate(starts)
        )
        if id_ == "abandoned":
            yield commands.RestoreAbandon(id_)
    yield commands.RestoreCommit(id_, len(starts), 1, 1)


def _undo_deletion(state: State) -> Commands:
    before = state.index
    yield KvDeleteTree(FOLDER)
    yield Revert(state.index, guard=_guard(state))
    yield Txn([TxnOperation("delete-tree", FOLDER)])
    yield Rollback(FOLDER, tree=True, to=before, seen=state.index)


def _clean_up(state: State) -> Commands:
    """Delete the folder, and trim a history in which everything is over both limits."""
    state.apply([KvDeleteTree(FOLDER)])
    yield commands.ReapTombstones(state.index)
    yield SetRetention(bytes_max=0)
    yield TrimHistory(0)
    yield TrimHistory(STAMP_MS)


def large_values(state: State) -> Commands:
    keys, value = _names(state.size // VALUE_BYTES), bytes(VALUE_BYTES)
    yield from end_sessions(state, keys, value)
    state.apply(commands.KvExpiring(KvPut(key, value), 1_000) for key in keys)
    yield commands.ExpireKeys(STAMP_MS)
    state.apply(KvPut(key, value) for key in keys)
    yield from _clean_up(state)
    state.apply(KvPut(key, value) for key in keys)
    yield from _undo_deletion(state)
    yield from _roll_out_deletion(state, keys)
    yield from restore(state, keys, value, RESTORES)


def long_names(state: State) -> Commands:
    keys = _names(state.size // NAME_BYTES, NAME_BYTES)
    state.apply(KvPut(key, b"1") for key in keys[: undo.KEYS_MAX * undo.NAME_BYTES // NAME_BYTES])
    yield from _undo_deletion(state)
    yield from end_sessions(state, keys, b"2")
    state.apply(commands.KvExpiring(KvPut(key, b"3"), 1_000) for key in keys)
    yield commands.ExpireKeys(STAMP_MS)
    yield KvDeleteTree(FOLDER)
    yield Purge(FOLDER, tree=True)
    yield from _clean_up(state)
    yield from restore(state, keys, b"4", RESTORES)


def many_keys(state: State) -> Commands:
    """The largest undo and rollout, with as many list positions as their names have room for."""
    count = undo.KEYS_MAX * min(state.size, 512 * MIB) // (512 * MIB)
    keys = [name + b"[0]" * 82 for name in _names(count)]
    state.apply((KvPut(key, b"1") for key in keys), batch=1_000)
    yield from _undo_deletion(state)
    yield from _roll_out_deletion(state, keys)
    yield from end_sessions(state, keys, b"2")
    yield from _clean_up(state)
    yield commands.CheckState()
    yield commands.RaiseLevel(FEATURE_LEVEL)


def identities(state: State) -> Commands:
    """Expired tokens with the largest descriptions, and an auth method that's full."""
    for number in range(state.size // VALUE_BYTES):
        token = Token(f"t{number}", b"%d" % number, "", "x" * VALUE_BYTES, lifetime_ns=10**9)
        state.apply([commands.AclChange(acl_rows.last_index(state.acl_indexes()), [token])])
    yield commands.ReapTokens()
    yield login.SetAuthRecord("sso", "", bytes(VALUE_BYTES))
    seen = state.index
    count = IDENTITIES_MAX * min(state.size, 512 * MIB) // (512 * MIB)

    def log_in(identity: int, serial: int) -> login.LogIn:
        text = f"{identity}".ljust(512, "x")
        secret, lifetime_ms = b"%d" % serial, login.LIFETIME_MS_MAX
        return login.LogIn(
            seen, "sso", f"i{identity}", text, [], secret, lifetime_ms, text * 2, ["k"]
        )

    state.apply((log_in(number, number) for number in range(1, count)), batch=1_000)
    logins = (log_in(1, -number) for number in range(2, min(count, LOGINS_MAX)))
    state.apply(logins, batch=1_000, age_ms=0)
    yield log_in(0, 0)
    yield login.LogOut(b"0")
    yield login.EvictLogins("i1", 0, LOGINS_MAX)
    yield login.RevokeSubject(log_in(2, 2).subject, ["sso"])
    yield login.ReapLogins(STAMP_MS)
    yield login.SetAuthRecord("sso", "", b"{}", revokes=[login.ALL_SOURCES])
    yield login.SetAuthRecord("sso", "", None)


def full_entries(state: State) -> Commands:
    """The commands whose cost only depends on their own size, or on a small limit."""
    key, value = _names(1, NAME_BYTES)[0], bytes(VALUE_BYTES)
    put = KvPut(key, value)
    yield put
    yield commands.KvConditional(
        KvPut(key, value, 1), Condition(none_of=[*range(10**6, 10**6 + 100)])
    )
    yield commands.KvExpiring(put, 1_000)
    session = Session(SESSION, "x" * 512, "n1", 10**9, "release", "10s", 10**10, None, None)
    yield commands.SessionCreate(session)
    yield KvLock(TxnOperation("lock", key, value, session=SESSION))
    yield commands.SessionRenew(SESSION)
    yield commands.BoundedTxn([TxnOperation("get", key)] * 7 + [TxnOperation("set", b"a")])
    yield commands.EndLockDelay(key, state.apply([commands.SessionDestroy(SESSION)]))
    yield commands.KvDelete(key)
    writes = Txn([TxnOperation("set", name, bytes(4_000)) for name in _names(128)])
    yield commands.Idempotent("key", b"digest", writes, b"", None, 10**7, 64 * MIB)
    yield commands.IfSchemaUnchanged(0, writes)
    yield commands.IfAclUnchanged(0, writes)
    yield from _settings(state)
    yield from _largest_rollout(state)
    yield commands.RestoreBegin("r")
    yield commands.RestorePart("r", 0, [Row(it, b"", 0, 0, None, 1, 1) for it in _names(50_000)])


def _settings(state: State) -> Commands:
    text = "x" * VALUE_BYTES
    yield commands.FireEvent(SESSION, b"event", bytes(416))
    servers = [ServerRecord(f"{n}", f"n{n}", "127.0.0.1:1", n < 7, alive=True) for n in range(100)]
    yield commands.RecordServers(servers)
    yield commands.SetAutopilot(AutopilotConfiguration(redundancy_zone_tag=text))
    yield commands.SetInternalValue("name", text.encode())
    yield commands.RecordBackup(1, "place", "name", text)
    yield commands.SetSchema(b"s/", b'{"title": "%s"}' % (b"x" * 130_000))
    yield rollouts.SetProtection(b"p/", rollouts.RolloutPolicy(["1"], 1_000, 1_000))
    yield SetRetention(rules=dict.fromkeys(_names(errors.RULES_MAX, 4_000), True))
    yield commands.SwitchAcl(enabled=True)
    token = Token("t", b"hash", "", text)
    yield commands.AclChange(acl_rows.last_index(state.acl_indexes()), [token])


def _largest_rollout(state: State) -> Commands:
    """The most keys and instances that fit in an entry."""
    values = [rollouts.NewValue(name, bytes(80)) for name in _names(ROLLOUT_KEYS)]
    canaries = [rollouts.Instance("canary", [])]
    yield rollouts.StartRollout(b"r/", values, ["1"], 1_000, chosen=canaries, total=1)
    role, blame = rollouts.CanaryRole.CHOSEN, rollouts.Blame.NEW
    records: list[rollouts.FleetRecord] = [
        rollouts.InstanceRecord(name, name.decode(), b"g", name, role, blame)
        for name in _names(25_000)
    ]
    yield rollouts.UpdateRollout(state.index, 0, rollouts.Progress(1_000), records)


SCENARIOS: dict[str, Callable[[State], Commands]] = {
    scenario.__name__.replace("_", "-"): scenario
    for scenario in (full_entries, identities, many_keys, large_values, long_names)
}
