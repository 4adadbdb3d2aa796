"""The outer layers of a snapshot file: gzip, tar, and checksums.

A tar header includes the file's size, but we don't know the size of ``state.bin`` until we've
generated all of it. The writer therefore compresses it to a temporary file first, and then emits
three concatenated gzip members (head, state, and tail), which readers treat as one stream.

Nothing may follow the two empty blocks that terminate the tar archive, or Consul's CLI will reject
the snapshot.
"""

import hashlib
import tarfile
import zlib
from collections.abc import Callable, Iterator
from typing import IO, Annotated, Any

import msgspec

from kvorum.snapshots.errors import SnapshotInvalid, unreadable

META = "meta.json"
STATE = "state.bin"
SUMS = "SHA256SUMS"
CONTENT_TYPE = "application/x-gzip"
METADATA_BYTES_MAX = 1024 * 1024
"""The size limit for each of ``meta.json`` and ``SHA256SUMS``."""
TRAILING_BYTES_MAX = 1024 * 1024
"""How much trailing garbage the reader counts for its error message before giving up."""
VERSION, KVORUM_VERSION = 1, 101
"""The ``meta.json`` versions for Consul's format and kvorum's.

kvorum's format has its own version so that Consul rejects it up front, rather than failing on an
unknown record partway through a restore.
"""
CHUNK_BYTES = 64 * 1024
_BLOCK_BYTES = tarfile.BLOCKSIZE
_GZIP_WBITS = zlib.MAX_WBITS | 16  # adding 16 selects the gzip header and trailer
_COMPRESSION_LEVEL = 1  # level 9 would halve the size but take ten times as long
_GZIP_HEADER_BYTES = 10
_FILE_MODE = 0o600


_Index = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]


class Meta(msgspec.Struct, frozen=True, rename="pascal"):
    """The Raft snapshot metadata in ``meta.json``, as Consul writes it.

    :param id: an identifier of the form ``term-index-milliseconds``.
    :param size: the size of ``state.bin`` in bytes.
    """

    version: int
    id: str = msgspec.field(name="ID")
    index: _Index
    term: _Index
    peers: str | None = None
    configuration: dict[str, Any] = msgspec.field(default_factory=lambda: {"Servers": []})
    configuration_index: int = 0
    size: int = 0


class Writer:
    """A streaming snapshot file writer.

    Pass the contents of ``state.bin`` to :meth:`write`, and then call :meth:`finish`.

    :param spool: an empty temporary file, open for reading and writing.
    """

    def __init__(self, spool: IO[bytes]) -> None:
        self._spool = spool
        self._sha = hashlib.sha256()
        self._compressor = zlib.compressobj(_COMPRESSION_LEVEL, wbits=_GZIP_WBITS)
        self._size = 0

    def write(self, data: bytes) -> None:
        """Append data to ``state.bin``."""
        self._sha.update(data)
        self._size += len(data)
        self._spool.write(self._compressor.compress(data))

    def finish(self, index: int, term: int, now_ms: int, version: int = VERSION) -> Iterator[bytes]:
        """Finalize the snapshot file and return an iterator over its chunks.

        :param index: the index of the last log entry included in the snapshot.
        :param term: that entry's term.
        :param now_ms: the current Unix time in milliseconds.
        """
        self._spool.write(self._compressor.flush())
        self._spool.seek(0)
        meta = msgspec.json.encode(
            Meta(version, f"{term}-{index}-{now_ms}", index, term, size=self._size)
        )
        digests = {STATE: self._sha.hexdigest(), META: hashlib.sha256(meta).hexdigest()}
        sums = "".join(f"{digest}  {name}\n" for name, digest in digests.items()).encode()
        mtime = now_ms // 1000
        head = (
            _tar_header(META, len(meta), mtime)
            + _padded(meta)
            + _tar_header(STATE, self._size, mtime)
        )
        tail = (
            b"\0" * (-self._size % _BLOCK_BYTES)
            + _tar_header(SUMS, len(sums), mtime)
            + _padded(sums)
            + b"\0" * (2 * _BLOCK_BYTES)
        )
        return self._iter_chunks(head, tail)

    def _iter_chunks(self, head: bytes, tail: bytes) -> Iterator[bytes]:
        yield zlib.compress(head, wbits=_GZIP_WBITS)
        while chunk := self._spool.read(CHUNK_BYTES):
            yield chunk
        yield zlib.compress(tail, wbits=_GZIP_WBITS)


def _tar_header(name: str, size: int, mtime: int) -> bytes:
    info = tarfile.TarInfo(name)
    info.size = size
    info.mtime = mtime
    info.mode = _FILE_MODE
    return info.tobuf(tarfile.GNU_FORMAT)


def _padded(data: bytes) -> bytes:
    return data + b"\0" * (-len(data) % _BLOCK_BYTES)


class _Gunzip:
    """A streaming decompressor for gzip data with one or more members."""

    def __init__(self, read: Callable[[int], bytes], pause: Callable[[], None]) -> None:
        self._read = read
        self._pause = pause
        self._member: Any = None
        self._pending = b""
        self._read_header()

    def read(self, count: int) -> bytes:
        """Return up to ``count`` decompressed bytes, or empty bytes at EOF.

        :raises SnapshotInvalid: if the stream is corrupt or truncated.
        """
        while True:
            self._pause()
            if self._member.eof and not self._next_member():
                return b""
            data = self._pending or self._read(CHUNK_BYTES)
            try:
                output: bytes = self._member.decompress(data, count)
            except zlib.error as error:
                raise unreadable(f"gzip: {error}") from error
            self._pending = (
                self._member.unused_data if self._member.eof else self._member.unconsumed_tail
            )
            if output:
                return output
            if not data and not self._member.eof:
                raise unreadable("unexpected EOF")

    def _read_header(self) -> None:
        """Check the gzip header, using Consul's error messages if it's invalid."""
        while len(self._pending) < _GZIP_HEADER_BYTES and (chunk := self._read(CHUNK_BYTES)):
            self._pending += chunk
        problem = (
            "EOF"
            if not self._pending
            else "unexpected EOF"
            if len(self._pending) < _GZIP_HEADER_BYTES
            else ""
        )
        if not problem and not self._pending.startswith(b"\x1f\x8b\x08"):
            problem = "gzip: invalid header"
        if problem:
            raise SnapshotInvalid(f"failed to decompress snapshot: {problem}")
        self._member = zlib.decompressobj(_GZIP_WBITS)

    def _next_member(self) -> bool:
        if not self._pending:
            self._pending = self._read(CHUNK_BYTES)
        if not self._pending:
            return False
        self._member = zlib.decompressobj(_GZIP_WBITS)
        return True


class Reader:
    """A streaming snapshot file reader.

    :param read: a function that reads the input, like a binary file's ``read(size)``.
    :param pause: called before each chunk is decompressed, so that a server can yield to other
        requests. A small file can expand to gigabytes.
    :param room_bytes: the size limit for ``state.bin``, checked before decompressing it, or None
        for no limit.
    :raises SnapshotInvalid: if the input isn't gzip data. The message matches Consul's.
    """

    def __init__(
        self,
        read: Callable[[int], bytes],
        pause: Callable[[], None] = lambda: None,
        room_bytes: int | None = None,
    ) -> None:
        self._stream = _Gunzip(read, pause)
        self._room_bytes = room_bytes
        self._remaining = 0
        self._digests: dict[str, str] = {}
        self._metadata_files: dict[str, bytes] = {}

    def read_all(self, consume_state: Callable[[Callable[[int], bytes]], None]) -> Meta:
        """Read and verify the entire snapshot file, and return its metadata.

        :param consume_state: called once with a function that reads ``state.bin``. If it raises
            :class:`SnapshotInvalid`, the checksums are still verified, and a mismatch is reported
            instead because corruption is the root cause.
        :raises SnapshotInvalid: if the snapshot is truncated or corrupt, or contains an unexpected
            file.
        """
        problem: SnapshotInvalid | None = None
        while (entry := self._read_tar_header()) is not None:
            name, size = entry
            sha = hashlib.sha256()
            self._remaining = size
            if name == STATE:
                problem = self._stream_state(consume_state, sha)
            else:
                self._metadata_files[name] = self._read_exactly(size)
                sha.update(self._metadata_files[name])
            self._digests[name] = sha.hexdigest()
            self._read_exactly(-size % _BLOCK_BYTES)  # tar pads each file to a whole block
        self._check_end()
        self._check_sums()
        if problem is not None:
            raise problem
        return self._decode_meta()

    def _stream_state(
        self, consume_state: Callable[[Callable[[int], bytes]], None], sha: Any
    ) -> SnapshotInvalid | None:
        def read(count: int) -> bytes:
            chunk = self._read_some(count)
            sha.update(chunk)
            return chunk

        problem = None
        try:
            consume_state(read)
        except SnapshotInvalid as error:
            problem = error
        while read(CHUNK_BYTES):
            pass
        return problem

    def _read_tar_header(self) -> tuple[str, int] | None:
        """Read the next tar header and return the file's name and size, or None at the end."""
        block = self._read_exactly(_BLOCK_BYTES)
        if block.count(0) == _BLOCK_BYTES:
            self._read_exactly(_BLOCK_BYTES)
            return None
        try:
            info = tarfile.TarInfo.frombuf(block, "utf-8", "surrogateescape")
        except tarfile.HeaderError as error:
            raise unreadable(f"failed reading snapshot: archive/tar: {error}") from error
        if info.name not in {META, STATE, SUMS} or not info.isreg():
            raise unreadable(f'unexpected file "{info.name}" in snapshot')
        if info.name in self._digests:
            raise unreadable(f'the file "{info.name}" appears twice')
        self._check_size(info.name, info.size)
        return info.name, info.size

    def _check_size(self, name: str, size: int) -> None:
        if size < 0:
            raise unreadable(f'the file "{name}" has a negative length')
        if name != STATE and size > METADATA_BYTES_MAX:
            raise unreadable(
                f'the file "{name}" is {size} bytes long; the limit is {METADATA_BYTES_MAX}'
            )
        if name == STATE and self._room_bytes is not None and size > self._room_bytes:
            raise unreadable(
                f'the file "{name}" is {size} bytes long; the limit is {self._room_bytes}'
            )

    def _read_exactly(self, count: int) -> bytes:
        self._remaining = count
        parts = []
        while chunk := self._read_some(self._remaining):
            parts.append(chunk)
        return b"".join(parts)

    def _read_some(self, count: int) -> bytes:
        if not self._remaining or not count:
            return b""
        chunk = self._stream.read(min(count, self._remaining))
        if not chunk:
            raise unreadable("failed reading snapshot: unexpected EOF")
        self._remaining -= len(chunk)
        return chunk

    def _check_end(self) -> None:
        remaining = 0
        while chunk := self._stream.read(CHUNK_BYTES):
            remaining += len(chunk)
            if remaining > TRAILING_BYTES_MAX:
                raise unreadable(f"more than {TRAILING_BYTES_MAX} unread uncompressed bytes remain")
        if remaining:
            raise unreadable(f"{remaining} unread uncompressed bytes remain")

    def _check_sums(self) -> None:
        for name in (META, STATE, SUMS):
            if name not in self._digests:
                raise unreadable(f'the file "{name}" is missing')
        lines = [
            line.partition("  ")
            for line in self._metadata_files[SUMS].decode("utf-8", "replace").splitlines()
        ]
        expected_digests = {name: digest for digest, _, name in lines}
        for name in (META, STATE):
            if expected_digests.get(name) != self._digests[name]:
                reason = (
                    "hash check failed for" if name in expected_digests else "list missing hash for"
                )
                raise unreadable(f'failed checking integrity of snapshot: {reason} "{name}"')

    def _decode_meta(self) -> Meta:
        try:
            meta = msgspec.json.decode(self._metadata_files[META], type=Meta)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise unreadable(f'failed decoding "{META}": {error}') from error
        if meta.version not in (VERSION, KVORUM_VERSION):
            raise unreadable(
                f'"{META}" has version {meta.version}; this release can only read version {VERSION}'
                f" and version {KVORUM_VERSION}"
            )
        return meta
