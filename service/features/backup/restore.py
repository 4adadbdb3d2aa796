"""Restores an archive: ``PUT /v1/snapshot``.

The worker decodes the archive as it arrives, and writes commands into an unnamed file. If the whole
archive is valid, the worker proposes these commands one after another. These commands store the
parts of the archive on every node. A final command replaces the state with the stored parts
(:mod:`service.features.backup.apply`). A command whose response was lost can be proposed again, so
a restore survives a change of the leader.
"""

import logging
import os
import re
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import IO

import gevent
from msgspec import structs

from kvorum.archive import state_bin
from kvorum.archive.container import Reader
from kvorum.archive.errors import ArchiveInvalid, unreadable
from kvorum.archive.msgpack import Unpacker
from kvorum.archive.state_bin import Record
from service.api.acl.recheck import check_again
from service.api.go.numbers import parse_duration
from service.api.http.errors import SKIPPED, RequestRefused, no_room
from service.api.http.types import Answer, Environ
from service.domain.codec import encode
from service.domain.commands import RestoreAbandon, RestoreBegin, RestoreCommit, RestorePart
from service.domain.entries import Row
from service.domain.levels import needed
from service.domain.origin import Origin
from service.domain.results import decode
from service.domain.sessions import SessionIdRefused, canonical_id
from service.errors import (
    BackendError,
    LevelTooLow,
    OutcomeUnknown,
    RequestFailed,
    RequestRejected,
    SettingsInvalid,
)
from service.features.backup import consul_records, record_kinds
from service.features.backup.acl import AclOfArchive
from service.features.backup.save import open_spool
from service.ipc import report
from service.ipc.client import AgentClient
from service.settings import Settings
from service.store.index_offset import JUMP_INDEX_MAX
from service.worker.body import NoRoom

log = logging.getLogger(__name__)

PART_BYTES = 256 * 1024
PART_ROWS = 1_024
ROW_OVERHEAD_BYTES = 64
RECORD_OVERHEAD_BYTES_MAX = 8 * 1024 * 1024
"""The maximum size of a record, in addition to the maximum size of a value. Policies, and records
that kvorum ignores, can be longer than a value.
"""
COPIES = 2
"""The free disk space that a restore needs, as a multiple of the size of ``state.bin``: one copy
for the commands, and one copy for the rows that the commands store.
"""
TURN_SECONDS = 1e-6
"""The pause before the worker unpacks the next piece of an archive, so that the event loop can
handle other requests. With a pause of 0, the event loop would handle other requests only after
every fifty pieces.
"""
STEP_SECONDS_MAX = 30.0
"""How long the worker keeps repeating a command whose outcome is unknown."""
COMMIT_SECONDS_MAX = 600.0
RETRY_SECONDS = 0.25
LEVEL_SECONDS_MAX = 10.0
"""How long a restore waits for the feature level that it needs. A new cluster reaches its level
shortly after the first election.
"""
_FAILED = 500
_LENGTH_BYTES = 4
_BEHAVIORS = ("release", "delete")


def restore_archive(
    backend: AgentClient, settings: Settings, environ: Environ, origin: Origin
) -> Answer:
    """Restore the archive in the body of a request. The response has no body. A header contains the
    number of records that were skipped because kvorum can't store them.
    """
    with open_spool(settings.data_dir) as spool:
        parts = Parts(
            spool,
            str(uuid.uuid4()),
            settings.kv_value_bytes_max,
            keep_secrets=settings.acl_secrets == "shown",
        )
        try:
            pause = partial(gevent.sleep, TURN_SECONDS)
            meta = Reader(body_reader(environ), pause, room(settings.data_dir) // COPIES).read_all(
                parts.take
            )
            parts.last_index = max(parts.last_index, meta.index)
            parts.flush()
        except ArchiveInvalid as error:
            raise RequestRefused(_FAILED, str(error)) from error
        except NoRoom:
            raise no_room() from None
        except OSError as error:
            raise RequestRejected(
                f"the archive can't be written to the disk for verification: {error.strerror}"
            ) from error
        restore = _Restore(backend, parts, partial(check_again, environ))
        restore.execute(origin)
    skipped = ", ".join(f"{count} {name}" for (_, name), count in sorted(parts.skipped.items()))
    log.info("restored an archive with %s; ignored: %s", parts.summary, skipped or "nothing")
    return b"", 200, [(SKIPPED, skipped)] if skipped else []


def rehearse(read: Callable[[int], bytes]) -> None:
    """Check an archive as a restore does, without a node; for ``kvorum snapshot inspect``.

    :param read: returns the next bytes of the archive. Its argument is the maximum number of bytes.
    :raises ArchiveInvalid: when a node would refuse the archive. The limit for values comes from
        ``KVORUM_KV_VALUE_BYTES_MAX``, or is the default.
    :raises SettingsInvalid: when this variable is invalid.
    """
    limit = os.environ.get("KVORUM_KV_VALUE_BYTES_MAX") or str(Settings().kv_value_bytes_max)
    if not re.fullmatch("[0-9]{1,10}", limit):
        raise SettingsInvalid((f"KVORUM_KV_VALUE_BYTES_MAX: {limit!r} is not a number of bytes",))
    with Path(os.devnull).open("wb") as nowhere:
        parts = Parts(nowhere, "", int(limit), keep_secrets=False)
        index = max(Reader(read).read_all(parts.take).index, parts.last_index)
    if index > JUMP_INDEX_MAX:
        raise ArchiveInvalid(_too_high(index))


def _too_high(index: int) -> str:
    return f"the archive contains the index {index}; the limit is {JUMP_INDEX_MAX}"


def room(directory: Path) -> int:
    """The free space on the disk of a directory, in bytes.

    :raises OSError: when the system does not report the free space.
    """
    found = os.statvfs(directory)
    return found.f_bavail * found.f_frsize


def body_reader(environ: Environ) -> Callable[[int], bytes]:
    """Return a function that reads the body of a request, with any transfer encoding.

    :returns: a function whose argument is the maximum number of bytes to return. After the end of
        the body, the function returns no bytes.
    """
    stream = environ["wsgi.input"]
    if "CONTENT_LENGTH" not in environ or not environ["CONTENT_LENGTH"]:
        chunked: Callable[[int], bytes] = stream.read
        return chunked if "HTTP_TRANSFER_ENCODING" in environ else lambda _: b""
    left = int(environ["CONTENT_LENGTH"])

    def read(count: int) -> bytes:
        nonlocal left
        piece: bytes = stream.read(min(count, left))
        left -= len(piece)
        return piece

    return read


class Parts:
    """Converts the records of an archive into commands, and writes the commands into a file.

    :param spool: an empty file.
    :param id: the id of the restore.
    :param value_bytes_max: the maximum size of a value.
    :param keep_secrets: keep the secrets of tokens in addition to their hashes.
    :ivar skipped: how many records of each type were skipped because kvorum can't store them.
    :ivar last_index: the highest index in the archive.
    """

    def __init__(
        self, spool: IO[bytes], id: str, value_bytes_max: int, *, keep_secrets: bool
    ) -> None:
        self.id = id
        self.skipped: Counter[tuple[int, str]] = Counter()
        self.count = 0
        self.last_index = 0
        self.kv_index = 0
        self.sessions_index = 1
        self._spool = spool
        self._value_bytes_max = value_bytes_max
        self._keys = 0
        self._rows: list[Row] = []
        self._records: list[tuple[str, bytes]] = []
        self._tombstones: record_kinds.Tombstones = []
        self._bytes = 0
        self._acl = AclOfArchive(keep_secrets=keep_secrets)
        self._takers: dict[int, Callable[[Record], None]] = {
            state_bin.KEY: self._take_key,
            state_bin.SESSION: self._take_session,
            state_bin.TOMBSTONE: self._take_tombstone,
            state_bin.AUTOPILOT: self._take_autopilot,
            state_bin.INDEX: self._take_index,
            state_bin.ACL_TOKEN: self._take_token,
            state_bin.ACL_POLICY: lambda record: self._add(
                record_kinds.ACL, record_kinds.encode(self._acl.policy(record))
            ),
            state_bin.ACL_ROLE: lambda record: self._add(
                record_kinds.ACL, record_kinds.encode(self._acl.role(record))
            ),
        }

    @property
    def summary(self) -> str:
        """Describe the content of the archive for the log."""
        return f"{self._keys} keys and {self._acl.count} records of the ACL in {self.count} parts"

    def take(self, read: Callable[[int], bytes]) -> None:
        """Decode ``state.bin``.

        :param read: returns the next bytes of ``state.bin``. Its argument is the maximum number of
            bytes.
        :raises ArchiveInvalid: when ``state.bin`` contains something that can't be restored.
        """
        header, found = state_bin.read(
            Unpacker(read, self._value_bytes_max + RECORD_OVERHEAD_BYTES_MAX)
        )
        self.last_index = header.last_index
        for record in found:
            if taker := self._takers.get(record.number):
                taker(record)
                if state_bin.has_templates(record):
                    self.skipped[state_bin.ACL_TOKEN, state_bin.TEMPLATES] += 1
                self.last_index = max(self.last_index, consul_records.highest_index(record))
            else:
                self.skipped[record.number, state_bin.NAMES[record.number]] += 1
        if self._acl.count:
            self._add(record_kinds.ACL_INDEXES, record_kinds.encode(self._acl.indexes))

    def flush(self) -> None:
        """Write the collected records as a command."""
        if self._tombstones:
            self._records.append((record_kinds.TOMBSTONES, record_kinds.encode(self._tombstones)))
        if not self._rows and not self._records:
            return
        data = encode(RestorePart(self.id, self.count, self._rows, self._records))
        self._spool.write(len(data).to_bytes(_LENGTH_BYTES, "big") + data)
        self.count += 1
        self._rows, self._records, self._tombstones, self._bytes = [], [], [], 0

    def written(self) -> Iterator[bytes]:
        """The commands, in order."""
        self._spool.seek(0)
        while length := self._spool.read(_LENGTH_BYTES):
            yield self._spool.read(int.from_bytes(length, "big"))

    def _grow(self, size: int) -> None:
        """Begin a new part if the current part has no space for ``size`` more bytes."""
        if self._bytes and (
            self._bytes + size > PART_BYTES or len(self._rows) + len(self._tombstones) >= PART_ROWS
        ):
            self.flush()
        self._bytes += size

    def _take_key(self, record: Record) -> None:
        row = consul_records.key_of(record)
        if not row.key:
            raise unreadable(f'the key at byte {record.position} of "state.bin" has no name')
        if len(row.value) > self._value_bytes_max:
            raise unreadable(
                f"the value of {row.key!r} is {len(row.value)} bytes long; kv_value_bytes_max is"
                f" {self._value_bytes_max}"
            )
        self._grow(len(row.key) + len(row.value) + ROW_OVERHEAD_BYTES)
        self._rows.append(row)
        self._keys += 1
        self.kv_index = max(self.kv_index, row.modify_index)

    def _take_tombstone(self, record: Record) -> None:
        row = consul_records.key_of(record)
        self._grow(len(row.key) + ROW_OVERHEAD_BYTES)
        self._tombstones.append((row.key, row.modify_index))
        self.kv_index = max(self.kv_index, row.modify_index)

    def _take_session(self, record: Record) -> None:
        session = consul_records.session_of(record)
        try:
            session = session._replace(
                id=canonical_id(session.id),
                ttl_ns=parse_duration(session.ttl) if session.ttl else 0,
            )
        except (SessionIdRefused, ValueError) as error:
            raise unreadable(
                f'the session {session.id!r} at byte {record.position} of "state.bin" can\'t be'
                f" used: {error}"
            ) from error
        if session.behavior not in _BEHAVIORS:
            raise unreadable(
                f"the session {session.id!r} has the behavior {session.behavior!r}; allowed:"
                f" {', '.join(_BEHAVIORS)}"
            )
        self._add(record_kinds.SESSION, record_kinds.encode(session))
        self.sessions_index = max(self.sessions_index, session.create_index)

    def _take_autopilot(self, record: Record) -> None:
        self._add(record_kinds.AUTOPILOT, record_kinds.encode(consul_records.autopilot_of(record)))

    def _take_token(self, record: Record) -> None:
        if state_bin.has_no_place(record):
            self.skipped[record.number, state_bin.NO_PLACE] += 1
        else:
            self._add(record_kinds.ACL, record_kinds.encode(self._acl.token(record)))

    def _take_index(self, record: Record) -> None:
        name, index = consul_records.index_of(record)
        self._acl.note_index(name, index)
        if name in (consul_records.KVS_INDEX, consul_records.TOMBSTONES_INDEX):
            self.kv_index = max(self.kv_index, index)
        elif name == consul_records.SESSIONS_INDEX:
            self.sessions_index = max(self.sessions_index, index)

    def _add(self, name: str, body: bytes) -> None:
        self._grow(len(body) + ROW_OVERHEAD_BYTES)
        self._records.append((name, body))


class _Restore:
    """Proposes the commands of one restore.

    :param check: checks the permission of the request again.
    """

    def __init__(self, backend: AgentClient, parts: Parts, check: Callable[[], None]) -> None:
        self._check = check
        self._backend = backend
        self._parts = parts

    def execute(self, origin: Origin) -> None:
        """Propose all commands in order.

        :raises RequestRefused: when another restore began in the meantime, or the permission has
            ended. In these cases, the state has not changed.
        :raises BackendError: when a command failed. The outcome of the restore is unknown only if
            the outcome of the last command is unknown.
        """
        parts = self._parts
        commit = self._prepare_commit(origin)
        try:
            self._check()
            self._step(encode(RestoreBegin(parts.id)), STEP_SECONDS_MAX)
            for part in parts.written():
                self._step(part, STEP_SECONDS_MAX)
            self._check()
        except OutcomeUnknown as error:
            self._abandon()
            raise RequestRejected(
                f"a part of the archive could not be stored; nothing has changed: {error}"
            ) from error
        except (BackendError, RequestRefused):
            self._abandon()
            raise
        self._step(encode(commit), COMMIT_SECONDS_MAX, self._abandon_unless_permitted)

    def _abandon_unless_permitted(self) -> None:
        """Prepare the repetition of the last command. Its first attempt may have replaced the ACL,
        so a failed check does not show that the restore has failed. After the parts are removed,
        the repeated command only reports whether an earlier attempt was applied.
        """
        try:
            self._check()
        except RequestRefused:
            self._backend.propose(encode(RestoreAbandon(self._parts.id)))

    def _prepare_commit(self, origin: Origin) -> RestoreCommit:
        """Create the last command, or refuse the restore before any part is sent.

        :raises RequestRefused: when the archive would leave too few indexes for later writes.
        :raises LevelTooLow: when the indexes must jump, but not all members support this.
        """
        parts = self._parts
        self._backend.barrier()  # the node's index and its list of members must be up to date
        node = report.read(self._backend.status())
        jumps = parts.last_index > node.data_index
        if jumps and parts.last_index > JUMP_INDEX_MAX:
            raise RequestRefused(_FAILED, _too_high(parts.last_index))
        plain = RestoreCommit(parts.id, parts.count, parts.kv_index, parts.sessions_index, origin)
        commit = structs.replace(
            plain, last_index=parts.last_index, members=[one.name for one in node.members]
        )
        deadline = time.monotonic() + LEVEL_SECONDS_MAX
        while (level := self._backend.node_state.level) < needed(commit):
            if not jumps:
                return plain  # a cluster must be able to restore its own backup during an upgrade
            if time.monotonic() > deadline:
                raise LevelTooLow(needed(commit), level)
            gevent.sleep(RETRY_SECONDS)
        return commit

    def _step(
        self, command: bytes, timeout: float, prepare: Callable[[], None] = lambda: None
    ) -> None:
        """Propose a command, and repeat the proposal while the outcome is unknown.

        :param prepare: called before each repetition.
        """
        deadline = time.monotonic() + timeout
        unknown: OutcomeUnknown | None = None
        while True:
            try:
                if unknown is not None:
                    prepare()
                result = decode(self._backend.propose(command, timeout))
            except OutcomeUnknown as error:
                unknown = error
            except RequestFailed:
                raise
            except BackendError as error:
                if unknown is None:
                    raise
                log.info("a step of a restore failed and is repeated: %s", error)
            else:
                if not result.ok:
                    raise RequestRefused(_FAILED, result.error)
                return
            if time.monotonic() > deadline:
                raise unknown
            gevent.sleep(RETRY_SECONDS)

    def _abandon(self) -> None:
        try:
            self._backend.propose(encode(RestoreAbandon(self._parts.id)))
        except BackendError as error:
            log.info("a restore failed, and its temporary data could not be removed yet: %s", error)
