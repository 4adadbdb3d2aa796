"""Limits on imported files, which are checked before the work that they would make expensive."""

import errno
import re
import stat
from io import BytesIO
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from kvorum.formats.values import DEPTH_MAX

MIB = 1024 * 1024
VALUE_BYTES_MAX = 60 * MIB
"""The largest value that any node can be configured to accept."""
DEFINITION_BYTES_MAX = 4 * MIB
"""The limit for a file with a schema, ACL rules, or an auth method's configuration."""
STREAM_BYTES_MAX = 256 * MIB
"""The limit for a pipe, whose size can't be known without reading it into memory."""
GROWTH_MAX = 10
GROWTH_BYTES_MAX = 64 * MIB
"""Flattened data is limited to :data:`GROWTH_MAX` times the file size, plus this many bytes.

Data grows because each key repeats its parents' names and each alias or reference repeats a value.
"""
TOO_DEEP = f"nested more than {DEPTH_MAX} levels deep"


class Limits(NamedTuple):
    """How much input a command accepts. The checks raise ``ValueError``."""

    file_bytes: int = 1024 * MIB
    keys: int = 1_000_000
    parts: int = 0
    """Room for additional keys that may turn out to be parts of one stored JSON value."""

    def check_keys(self, count: int) -> None:
        """Check the number of keys found so far."""
        if count > self.keys + self.parts:
            raise ValueError(f"more than {self.keys:,} keys; split it into smaller parts")

    def check_matches(self, pattern: re.Pattern[str], text: str) -> None:
        """Check unparsed text, using a pattern that matches at most once for each key."""
        matches = islice(pattern.finditer(text), self.keys + self.parts + 1)
        self.check_keys(sum(1 for match in matches if match.lastindex))

    def check_document(self, content: dict[str, Any], file_bytes: int) -> None:
        """Check the keys that a nested document would produce, without flattening it."""
        extent = _measure(content, {})
        if extent.levels > DEPTH_MAX:
            raise ValueError(TOO_DEEP)
        self.check_keys(extent.keys)
        check_growth(extent.size, file_bytes)


IMPORT_LIMITS = Limits()


def check_growth(size: int, file_bytes: int) -> None:
    """Raise ``ValueError`` if a file's keys and values are far larger than the file."""
    if size > (limit := GROWTH_MAX * file_bytes + GROWTH_BYTES_MAX):
        raise ValueError(
            f"the keys and values exceed {limit:,} bytes in total, including repeated parts"
        )


class _Extent(NamedTuple):
    keys: int
    size: int
    levels: int


def _measure(content: dict[str, Any] | list[Any], known: dict[int, _Extent]) -> _Extent:
    """Measure a map or list. YAML aliases share one object, which is only visited once."""
    if id(content) not in known:
        keys = size = levels = 0
        for name, part in content.items() if isinstance(content, dict) else enumerate(content):
            if part and isinstance(part, dict | list):
                child = _measure(part, known)
                keys += child.keys
                size += child.size + child.keys * (len(str(name)) + 1)
                levels = max(levels, child.levels)
            else:
                keys += 1
                size += len(str(name)) + (len(part) if isinstance(part, str | bytes) else 0)
        known[id(content)] = _Extent(keys, size, levels + 1)
    return known[id(content)]


class _Readable(Protocol):
    def read(self, size: int, /) -> bytes | None: ...


def read_file(path: Path, bytes_max: int) -> bytes:
    """Read a file, raising ``OSError`` if it's too large."""
    status = path.stat()
    if not stat.S_ISREG(status.st_mode):
        with path.open("rb") as stream:
            return read_stream(stream, str(path), bytes_max)
    if status.st_size > bytes_max:
        problem = f"the file has {status.st_size:,} bytes; the limit is {bytes_max // MIB} MiB"
        raise OSError(errno.EFBIG, problem, str(path))
    return path.read_bytes()


def read_stream(stream: _Readable, name: str, bytes_max: int) -> bytes:
    """Read a blocking stream to its end, raising ``OSError`` as soon as it's too large."""
    limit = min(bytes_max, STREAM_BYTES_MAX)
    data = BytesIO()
    while block := stream.read(MIB):
        data.write(block)
        if data.tell() > limit:
            advice = "; use a regular file" if limit < bytes_max else ""
            raise OSError(errno.EFBIG, f"exceeds the limit of {limit // MIB} MiB{advice}", name)
    return data.getvalue()
