"""Standard input and output, which a command must read or write in full.

A parent process, such as Node.js, can leave either stream in nonblocking mode. Python then reads
only what has already arrived, and an unbuffered write can silently drop data, as it also does on a
full disk. The parent shares that mode, so this module waits for the stream instead of changing it.
"""

import io
import os
import select
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import IO, Any

from kvorum.formats.limits import read_stream


class BlockingReader(io.RawIOBase):
    """An unbuffered reader that waits for data, even if its stream is nonblocking.

    :param stream: a binary stream with nothing in its buffer, which this reader bypasses.
    """

    def __init__(self, stream: IO[bytes]) -> None:
        self._raw: Any = getattr(stream, "raw", stream)

    def readable(self) -> bool:
        """Return True."""
        return True

    def readinto(self, buffer: Any, /) -> int:
        """Read into ``buffer`` and return the number of bytes, which is only 0 at end of file."""
        while (count := self._raw.readinto(buffer)) is None:
            select.select([self._raw], [], [])
        return int(count)


class _BlockingWriter(io.FileIO):
    """An unbuffered file whose writes either finish or raise an error."""

    def write(self, data: Any, /) -> int:
        view = memoryview(data).cast("B")
        written = 0
        while written < len(view):
            if (count := super().write(view[written:])) is None:
                select.select([], [self], [])
            else:
                written += count
        return written


def replace_stdout() -> None:
    """Make every write to stdout complete, whether or not ``PYTHONUNBUFFERED`` is set.

    The new stream has no buffer, because flushing one at exit would hang on a stalled reader or
    repeat a failed write. A stdout that's closed, in memory, or a Windows console is left alone.
    """
    buffer = getattr(sys.stdout, "buffer", None)
    if not isinstance(getattr(buffer, "raw", buffer), io.FileIO):
        return
    file = _BlockingWriter(sys.stdout.fileno(), "w", closefd=False)
    stdout = io.TextIOWrapper(file, sys.stdout.encoding, sys.stdout.errors, write_through=True)
    # "schema from" imports application code, which may put its own wrapper around the file. Without
    # a second reference, ours would then be garbage collected and close the file.
    sys.stdout = sys.__stdout__ = stdout  # type: ignore[misc]  # final only in the type stubs


def read_data(bytes_max: int) -> bytes:
    """Read standard input to its end, raising ``OSError`` if it's too large."""
    return read_stream(BlockingReader(sys.stdin.buffer), "standard input", bytes_max)


def write_data(data: bytes) -> None:
    """Write bytes to standard output, unchanged."""
    sys.stdout.flush()
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()


def is_standard_output(path: Path) -> bool:
    """Return whether an output path refers to stdout."""
    return str(path) in {"-", "/dev/stdout"}


@contextmanager
def output_file(path: Path) -> Iterator[IO[bytes]]:
    """Open an owner-only file that's fsynced and atomically moved to ``path`` on success.

    Stdout, pipes, and devices are written directly. If ``path`` is a symlink, its target is
    replaced.
    """
    if is_standard_output(path):
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
    elif path.exists() and not path.is_file():
        with path.open("wb") as device:
            yield device
    else:
        with suppress(FileNotFoundError):
            # Unlike resolve(), stat() has the kernel follow the symlink, which rejects loops and
            # (with fs.protected_symlinks) other users' links in /tmp.
            path.stat()
        path = path.resolve()
        with NamedTemporaryFile(
            prefix=path.name + ".", suffix=".unfinished", dir=path.parent, delete=False
        ) as stream:
            temp_path = Path(stream.name)
            try:
                yield stream
                stream.flush()
                os.fsync(stream.fileno())
                temp_path.replace(path)
            finally:
                temp_path.unlink(missing_ok=True)
