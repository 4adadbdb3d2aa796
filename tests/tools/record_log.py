"""Records what a version makes of a log: `python -m tests.tools record-log LEVEL`.

It applies random commands to a state and writes them to `level-LEVEL.log`, with the digest of the
state after each batch. Every later version must come to the same digests (`test_log.py`).
"""

import argparse
import io
import random
import zlib
from collections.abc import Callable
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import msgspec

from kvorum.archive import container
from service.domain import levels
from service.domain.acl.records import NodeIdentity, Policy, Role, Token, row_id_of, secret_hash
from service.domain.autopilot import DEFAULT
from service.domain.codec import decode, encode, stamp
from service.domain.commands import (
    AclChange,
    BoundedTxn,
    Checked,
    CheckState,
    Command,
    EndLockDelay,
    ExpireKeys,
    FireEvent,
    KeepNote,
    KvConditional,
    KvDelete,
    KvDeleteTree,
    KvExpiring,
    KvLock,
    KvPut,
    Once,
    Permitted,
    RaiseLevel,
    ReapTokens,
    ReapTombstones,
    RecordBackup,
    RecordServers,
    RestoreAbandon,
    RestoreBegin,
    RestoreCommit,
    RestorePart,
    ServerRecord,
    SessionCreate,
    SessionDestroy,
    SessionExpire,
    SessionRenew,
    SetAutopilot,
    SetSchema,
    SwitchAcl,
    Txn,
    TxnOperation,
)
from service.domain.conditions import Condition
from service.domain.entries import Row, ServiceCheck, Session
from service.domain.history import Purge, Revert, Rollback, SetRetention, TrimHistory
from service.domain.origin import NOBODY, Origin
from service.domain.rollouts import (
    AdvanceRollout,
    EndRollout,
    Instance,
    NewValue,
    PromoteRollout,
    StartRollout,
    WriteRollout,
)
from service.features.backup import record_kinds
from service.features.backup.parts import Parts
from service.features.backup.save import write_state
from service.features.rollouts import rows as rollout_rows
from service.features.schemas import rows as schema_rows
from service.features.state import REGISTRY
from service.store.machine import KvMachine
from service.store.reader import Reader
from service.store.rows import acl as acl_rows

BATCHES = 400
SAVED, RESTORED = 200, 250
"""The batches before which the state is saved with all its tables, and in which it is restored."""
STAMP_MS = 1_700_000_000_000
BATCH_MS = 20_000
KEYS = [b"", b"a", b"a/", b"a/b", b"a/c", b"b", b"\xff", "ü/€".encode(), b"z" * 200]
VALUES = [b"", b"1", b"\x00\xff", b"v" * 900, b"w" * 5_000]
UUID_END = "-0000-4000-8000-000000000000"
SESSIONS = [digit * 8 + UUID_END for digit in "0123"]
VERBS = [
    "set",
    "cas",
    "lock",
    "unlock",
    "get",
    "get-tree",
    "check-index",
    "check-session",
    "check-not-exists",
]
VERBS += ["delete", "delete-cas", "delete-tree", "get-or-empty", "nonsense"]
PREFIXES = [b"a/", b"a/b/", b"r/", b"s/"]
ORIGINS = [NOBODY, Origin(f"1c000000{UUID_END}", "r", "why", "änne", "10.0.0.1")]


class Author:
    """Invents commands that mean something to the state as it is.

    :param reader: of that state.
    :param level: the feature level that the commands may need.
    :ivar now_ms: the time stamp that the next commands get.
    """

    def __init__(self, reader: Reader, level: int, seed: int) -> None:
        self.now_ms = STAMP_MS
        self._reader, self._level = reader, level
        self._random = random.Random(seed)
        self._restore: tuple[str, int] = ("", 0)
        self._kinds: list[tuple[int, Callable[[], Command]]] = [
            (20, self._put),
            (6, lambda: KvDelete(self._key(), self._maybe(self._index()))),
            (1, lambda: KvDeleteTree(self._key())),
            (6, lambda: KvLock(self._operation(["lock", "unlock"]))),
            (
                10,
                lambda: Txn(
                    [self._operation(VERBS) for _ in range(self._random.randrange(1, 5))],
                    Origin("me", "r", "w"),
                ),
            ),
            (5, self._conditional),
            (5, self._once),
            (3, lambda: Permitted(self._acl_index(), self._put())),
            (5, self._session),
            (3, lambda: SessionDestroy(self._choose(SESSIONS))),
            (3, lambda: SessionRenew(self._choose(SESSIONS))),
            (3, lambda: SessionExpire(self._choose(SESSIONS), self._index())),
            (3, lambda: EndLockDelay(self._key(), self._index())),
            (3, lambda: FireEvent(self._choose(SESSIONS), b"event", self._value(), "n", "s", "t")),
            (2, self._servers),
            (2, lambda: SetAutopilot(DEFAULT, self._maybe(self._index()))),
            (1, lambda: ReapTombstones(self._index())),
            (1, CheckState),
            (5, self._acl),
            (1, ReapTokens),
            (5, self._archive),
            (1, lambda: SwitchAcl(*(self._choose([True, False]) for _ in range(3)))),
            (1, lambda: KeepNote(self._choose(["one", "two", "three"]), self._value())),
            (4, self._bounded),
            (5, lambda: KvExpiring(self._put(), self._choose([1_000, 5 * BATCH_MS]))),
            (3, lambda: ExpireKeys(self.now_ms + self._choose([-BATCH_MS, 0, BATCH_MS]))),
            (12, self._history),
            (6, self._schema),
            (20, self._rollout),
            (1, lambda: RecordBackup(self.now_ms, "/b", *self._choose([("f", ""), ("", "full")]))),
        ]

    def command(self) -> Command | None:
        """The next one; None for an entry of Raft's own."""
        if self._random.random() < 0.02:
            return None
        weights = [weight for weight, _ in self._kinds]
        while True:
            command = self._random.choices(self._kinds, weights)[0][1]()
            if levels.needed(command) <= self._level:
                return command

    def size(self) -> int:
        """How many entries come next."""
        return self._random.choice([1, 1, 2, 5, 15])

    def _choose(self, options: list[Any]) -> Any:
        return self._random.choice(options)

    def _maybe(self, value: int) -> int | None:
        return self._choose([None, None, 0, value])

    def _key(self) -> bytes:
        return bytes(self._choose(KEYS))

    def _value(self) -> bytes:
        return bytes(self._choose(VALUES))

    def _index(self) -> int:
        """That of a key, or any."""
        found = self._reader.get(self._key())
        return found.row.modify_index if found.row else self._random.randrange(found.applied + 1)

    def _acl_index(self) -> int:
        indexes, _ = self._reader.tables(acl_rows.indexes)
        return int(indexes.get(acl_rows.TABLE, 0)) + self._choose([0, 0, 0, 1])

    def _put(self) -> KvPut:
        key = self._key()
        found = self._reader.get(key).row
        return KvPut(
            key,
            self._value(),
            self._choose([0, 7, 2**64 - 1]),
            self._maybe(found.modify_index if found else 3),
            self._choose(ORIGINS),
        )

    def _operation(self, verbs: list[str]) -> TxnOperation:
        return TxnOperation(
            self._choose(verbs),
            self._key(),
            self._value(),
            5,
            self._index(),
            self._choose(SESSIONS),
        )

    def _bounded(self) -> BoundedTxn:
        operations = [self._operation(VERBS) for _ in range(self._random.randrange(1, 3))]
        return BoundedTxn(operations, readable=self._choose([{}, {b"a": [(b"a/b", None)]}]))

    def _conditional(self) -> KvConditional:
        key = self._key()
        found = self._reader.get(key).row
        condition = Condition([found.modify_index if found else 0], self._choose([[], [4]]))
        inner = [
            KvPut(key, self._value()),
            KvDelete(key),
            KvLock(TxnOperation("lock", key, b"l", session=self._choose(SESSIONS))),
        ]
        return KvConditional(self._choose(inner), condition)

    def _once(self) -> Once:
        txn = Txn([self._operation(VERBS)])
        inner = self._choose([self._put(), self._conditional(), self._session(), txn])
        return Once(
            self._choose(["k1", "k2", "k3"]),
            self._choose([b"d1", b"d2"]),
            inner,
            b"memo",
            self._maybe(1),
            60,
            2_000,
        )

    def _session(self) -> SessionCreate:
        checks = self._choose([None, [], [ServiceCheck("s", "")]])
        session = Session(
            self._choose(SESSIONS),
            "näme",
            "n1",
            self._choose([0, 10**9]),
            self._choose(["release", "delete"]),
            "10s",
            10**10,
            ["serfHealth"],
            checks,
        )
        return SessionCreate(session)

    def _servers(self) -> RecordServers:
        alive = [self._choose([True, False]) for _ in range(3)]
        names = ["n0", "n1", "n2"]
        found = zip(names, alive, strict=True)
        return RecordServers(
            [ServerRecord(name, name, "h:1", name < "n2", up) for name, up in found]
        )

    def _acl(self) -> AclChange:
        number = self._choose([1, 2])
        name = f"name-{number}"
        policy, role, token = (f"{number}{kind}000000{UUID_END}" for kind in "abc")
        records: list[Any] = [
            Policy(policy, name, "d", 'key_prefix "" { policy = "read" }', ["dc1"]),
            Role(role, name, "d", [policy], [], [NodeIdentity("n", "dc1")]),
            Token(
                token,
                secret_hash(name),
                name,
                "d",
                [policy],
                lifetime_ns=self._choose([0, 60 * 10**9]),
            ),
        ]
        chosen = self._choose(records)
        deletes = [row_id_of(self._choose(records))] if self._random.random() < 0.3 else []
        return AclChange(self._acl_index(), [chosen], deletes, self._choose([True, False, False]))

    def _history(self) -> Command:
        key, tree, origin = self._key(), self._choose([True, False]), self._choose(ORIGINS)
        rules = {self._choose(PREFIXES): self._choose([True, False, None, None])}
        return self._choose(
            [
                Revert(self._index(), self._choose([True, False]), origin),
                Rollback(key, tree, self._index(), self._maybe(self._index()), origin),
                Purge(key, tree, self._maybe(self._index()), origin),
                SetRetention(self._maybe(30), self._choose([None, 50_000, 10**8]), rules, origin),
                TrimHistory(self._choose([0, self.now_ms])),
            ]
        )

    def _checks_version(self) -> int:
        checks, _ = self._reader.tables(schema_rows.checks)
        return checks.version + self._choose([0, 0, 0, 1])

    def _schema(self) -> Command:
        schema = self._choose([None, None, b"{}", b'{"type":"object"}'])
        bind = SetSchema(self._choose(PREFIXES), schema, self._choose([True, False]))
        return self._choose([bind, Checked(self._checks_version(), self._put())])

    def _rollout(self) -> Command:
        """The start of a rollout, or a command for an active one."""
        active, _ = self._reader.tables(rollout_rows.active)
        chosen = [Instance(self._choose(["web-1", "web-2", "web-3"]), [b"process"])]
        if not active or self._random.random() < 0.2:
            keys = [NewValue(b"b", self._value(), 3), NewValue(b"c", self._choose([None, b"c"]))]
            steps = self._choose([[], ["1"], ["1", "50%"]])
            start = StartRollout(self._choose(PREFIXES), keys, steps, 1_000, None, chosen, 3)
            return Checked(self._checks_version(), start)
        one = self._choose(active)
        write = WriteRollout(one.id, one.step, chosen, self._acl_index(), self._checks_version())
        end = EndRollout(one.id, self._choose([True, False]), "it failed", ["web-1"])
        advance = AdvanceRollout(one.id, one.step, chosen, 3)
        likely = end if one.written else write
        return self._choose([likely, likely, advance, write, PromoteRollout(one.id), end])

    def _archive(self) -> Command:
        """The next step of a restore; now and then the end of one."""
        id_, parts = self._restore
        if not id_:
            self._restore = f"restore-{self._random.random()}", 0
            return RestoreBegin(self._restore[0])
        if parts < 3:
            self._restore = id_, parts + 1
            row = Row(b"restored/%d" % parts, self._value(), 1, 0, None, 1, 2)
            records = [
                (record_kinds.TOMBSTONES, record_kinds.encode([(b"gone", 1)])),
                (record_kinds.AUTOPILOT, record_kinds.encode((DEFAULT, 1, 1))),
            ]
            return RestorePart(id_, parts, [row], records if parts == 0 else [])
        self._restore = "", 0
        jump = RestoreCommit(id_, parts, 1, 1, last_index=self._index() + 1_000, members=["n1"])
        return self._choose([RestoreCommit(id_, parts, 1, 1), jump, RestoreAbandon(id_)])


def own_restore(reader: Reader, saved_ms: int) -> list[Command]:
    """Save the state, and return the commands that restore it."""
    written, _ = reader.tables(partial(write_state, io.BytesIO(), True, True))
    heads = written.heads
    archive = b"".join(written.writer.finish(heads.index, heads.term, saved_ms, written.version))
    parts = Parts(io.BytesIO(), "own", 2**20, keep_secrets=True)
    container.Reader(io.BytesIO(archive).read).read_all(parts.read_state)
    commit = RestoreCommit(
        *(parts.id, parts.count, parts.kv_index, parts.sessions_index, NOBODY, parts.last_index),
        tables=list(parts.tables),
        saved_ms=saved_ms if parts.tables else 0,
    )
    return [RestoreBegin(parts.id), *(decode(stamp(one, 0))[1] for one in parts.written()), commit]


def record(level: int, seed: int) -> list[tuple[list[tuple[int, bytes | None]], str]]:
    """Batches of (term, entry), and the digest of the state after each."""
    done = []
    with TemporaryDirectory() as folder:
        machine, reader = KvMachine(Path(folder), REGISTRY), Reader(Path(folder))
        author = Author(reader, level, seed)
        for number in range(BATCHES):
            author.now_ms = stamp_ms = STAMP_MS + number * BATCH_MS
            invented = [author.command() for _ in range(author.size())]
            if number == 0:
                invented.insert(0, RaiseLevel(level))
            if number == SAVED - 1:
                invented.append(KvDelete(b""))  # an archive can't contain this key
            if number == SAVED:
                restore = own_restore(reader, stamp_ms)
            if number == RESTORED:
                invented += restore
            term = 1 + number // 50
            batch = [(term, command and stamp(encode(command), stamp_ms)) for command in invented]
            first = machine.applied_index + 1
            machine.apply([(first + offset, *entry) for offset, entry in enumerate(batch)])
            done.append((batch, machine.digest().sha256))
        reader.close()
        machine.close()
    return done


def main() -> None:
    """Write ``tests/compat/level-N.log``."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("level", type=int, help="the feature level")
    level = parser.parse_args().level
    path = Path(__file__).parents[1] / "compat" / f"level-{level}.log"
    path.write_bytes(zlib.compress(msgspec.msgpack.encode(record(level, seed=1)), 9))
    print(f"{path}: {path.stat().st_size} bytes")
