"""Consul-compatible MessagePack encoding and decoding.

Consul follows the old MessagePack specification, which has a single type for strings and bytes.
Because snapshot files can come from untrusted sources, the decoder also limits each value's size
and complexity.
"""

from collections.abc import Callable

import msgpack

from kvorum.snapshots.errors import SnapshotInvalid, unreadable

NIL = b"\xc0"
FALSE = b"\xc2"
TRUE = b"\xc3"
BYTES_MAX = 64 * 1024 * 1024
"""The size limit for a decoded record. No stored value can be larger."""
ITEMS_MAX = 100_000
"""The maximum number of values in a record, including field names."""
DEPTH_MAX = 32
CHUNK_BYTES = 8 * 1024
"""The read size, chosen so that decoding one chunk takes less than a millisecond."""

Value = None | bool | int | float | bytes | list["Value"] | dict[bytes, "Value"]

_packer = msgpack.Packer(use_bin_type=False)  # the old specification


def integer(number: int) -> bytes:
    """Encode an integer. As in Consul, negative numbers always take eight bytes."""
    if number < 0:
        return b"\xd3" + number.to_bytes(8, "big", signed=True)
    return bytes(_packer.pack(number))


def text(data: bytes) -> bytes:
    """Encode a string or bytes without ``str 8``, which isn't in the old specification."""
    size = len(data)
    if size < 0x20:
        return bytes((0xA0 | size,)) + data  # fixstr
    if size < 1 << 16:
        return b"\xda" + size.to_bytes(2, "big") + data  # str 16
    return b"\xdb" + size.to_bytes(4, "big") + data  # str 32


def sequence(items: list[bytes]) -> bytes:
    """Encode a list of encoded values."""
    return b"".join((_packer.pack_array_header(len(items)), *items))


def mapping(fields: list[tuple[bytes, bytes]]) -> bytes:
    """Encode a map whose values are already encoded. The fields keep their order."""
    pairs = (text(name) + value for name, value in fields)
    return b"".join((_packer.pack_map_header(len(fields)), *pairs))


def flat_mapping(fields: dict[bytes, bytes | int | None]) -> bytes:
    """Encode a map in one call, which is much faster. Its integers must not be negative."""
    return bytes(_packer.pack(fields))


def describe_value(value: Value) -> str:
    """Describe a value for an error message, showing only its type if it could be secret."""
    return type(value).__name__ if isinstance(value, bytes | list | dict) else repr(value)


class _InvalidValue(Exception):
    """A value is malformed or exceeds a limit."""


class _ItemCounter:
    """Decoder hooks that count the items in a value, including nested ones.

    This object must not refer back to the decoder. A reference cycle would keep both in memory
    until the next garbage collection.
    """

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Reset the counters for the next top-level value."""
        self.items = self.containers = 0

    def on_list(self, items: list[Value]) -> list[Value]:
        """Add the items of a decoded list to the count, and return the list."""
        self._count(len(items))
        return items

    def on_map(self, pairs: list[tuple[Value, Value]]) -> dict[bytes, Value]:
        """Add the entries of a decoded map to the count, validate its keys, and return the map."""
        self._count(2 * len(pairs))
        result: dict[bytes, Value] = {}
        for name, value in pairs:
            if not isinstance(name, bytes):
                raise _InvalidValue(f"has the name {describe_value(name)}, which is not a string")
            result[name] = value
        return result

    def reject_extension(self, code: int, _data: bytes) -> Value:
        """Reject a value of an extension type, because Consul never writes such values."""
        raise _InvalidValue(f"has the unknown type {code}")

    def _count(self, count: int) -> None:
        self.containers += 1
        self.items += count
        if self.items > ITEMS_MAX:
            raise _InvalidValue(f"holds more than {ITEMS_MAX} values")


class Unpacker:
    """A streaming decoder that holds only one value and one input chunk in memory.

    To guard against decompression bombs, it limits each value's size, item count, and depth.

    :param read: a function that reads the input, like a binary file's ``read(size)``.
    :param bytes_max: the size limit for one value, including nested values. You can lower it later
        by setting the attribute.
    """

    def __init__(self, read: Callable[[int], bytes], bytes_max: int = BYTES_MAX) -> None:
        self._read = read
        self.bytes_max = bytes_max
        self._counter = _ItemCounter()
        self._stream = msgpack.Unpacker(
            raw=True,
            strict_map_key=False,
            max_buffer_size=0,
            max_str_len=bytes_max,
            max_bin_len=bytes_max,
            max_array_len=ITEMS_MAX,
            max_map_len=ITEMS_MAX // 2,
            list_hook=self._counter.on_list,
            object_pairs_hook=self._counter.on_map,
            ext_hook=self._counter.reject_extension,
        )

    @property
    def position(self) -> int:
        """The number of bytes read."""
        return int(self._stream.tell())

    def byte(self) -> int | None:
        """Read one byte, or return None at EOF."""
        result = self._stream.read_bytes(1)
        if not result and (chunk := self._read(CHUNK_BYTES)):
            self._stream.feed(chunk)
            result = self._stream.read_bytes(1)
        return result[0] if result else None

    def value(self) -> Value:
        """Decode the next value.

        :raises SnapshotInvalid: if the value is truncated, too large, nested too deeply, or of an
            unknown type.
        """
        self._counter.reset()
        start = self.position
        bytes_fed = 0
        while True:
            try:
                result: Value = self._stream.unpack()
            except msgpack.OutOfData:
                chunk = self._read(CHUNK_BYTES)
                if not chunk:
                    raise self._error("is truncated") from None
                self._stream.feed(chunk)
                bytes_fed += len(chunk)
                if bytes_fed > self.bytes_max + CHUNK_BYTES:
                    raise self._too_long() from None
            except msgpack.StackError:
                raise self._too_deep() from None
            except _InvalidValue as error:
                raise self._error(str(error)) from None
            except ValueError as error:
                raise self._error(_describe_error(error)) from None
            else:
                if self.position - start > self.bytes_max + LENGTH_BYTES_MAX:
                    raise self._too_long()
                if self._counter.containers > DEPTH_MAX and _depth(result) > DEPTH_MAX:
                    raise self._too_deep()
                return result

    def _too_long(self) -> SnapshotInvalid:
        return self._error(f"is longer than {self.bytes_max} bytes")

    def _too_deep(self) -> SnapshotInvalid:
        return self._error(f"is nested deeper than {DEPTH_MAX}")

    def _error(self, problem: str) -> SnapshotInvalid:
        return unreadable(f'the value at byte {self.position} of "state.bin" {problem}')


LENGTH_BYTES_MAX = 5
"""The maximum size of a string's type and length prefix, which is exempt from the size limit."""


def _describe_error(error: ValueError) -> str:
    too_many = "max_array_len" in str(error) or "max_map_len" in str(error)
    return f"holds more than {ITEMS_MAX} values" if too_many else f"can't be read: {error}"


def _depth(value: Value) -> int:
    """Return a value's nesting depth."""
    depth = 0
    level = [value]
    while level := [element for element in level if isinstance(element, list | dict)]:
        depth += 1
        level = [
            item
            for element in level
            for item in (element if isinstance(element, list) else element.values())
        ]
    return depth
