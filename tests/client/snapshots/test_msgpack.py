"""The MessagePack codec for snapshots, which uses the old specification."""

import gc
import io
import weakref

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.snapshots import msgpack
from kvorum.snapshots.errors import SnapshotInvalid
from kvorum.snapshots.msgpack import Unpacker, Value

leaves = (
    st.none() | st.booleans() | st.integers(-(1 << 63), (1 << 64) - 1) | st.binary(max_size=300)
)
values = st.recursive(
    leaves,
    lambda inner: (
        st.lists(inner, max_size=4) | st.dictionaries(st.binary(max_size=40), inner, max_size=4)
    ),
    max_leaves=10,
)


def pack(value: Value) -> bytes:
    """Encode a value with kvorum's encoder."""
    if value is None:
        return msgpack.NIL
    if isinstance(value, bool):
        return msgpack.TRUE if value else msgpack.FALSE
    if isinstance(value, int):
        return msgpack.integer(value)
    if isinstance(value, bytes):
        return msgpack.text(value)
    if isinstance(value, list):
        return msgpack.sequence([pack(item) for item in value])
    assert isinstance(value, dict)
    return msgpack.mapping([(name, pack(item)) for name, item in value.items()])


def unpacker(data: bytes, piece: int = 1 << 20) -> Unpacker:
    """Return a decoder that receives its input in chunks of limited size."""
    stream = io.BytesIO(data)
    return Unpacker(lambda count: stream.read(min(count, piece)))


@pytest.mark.gate
@given(st.lists(values, max_size=4), st.integers(1, 64))
def test_values_survive_packing_and_unpacking(given_values: list[Value], piece: int) -> None:
    """Consecutive values decode at any chunk size, and the decoder tracks its offset."""
    data = b"".join(map(pack, given_values))
    taking = unpacker(data, piece)
    assert [taking.value() for _ in given_values] == given_values
    assert taking.position == len(data)
    assert taking.byte() is None


@pytest.mark.parametrize("size", [31, 32, 255, 256, 65_535, 65_536, 70_000])
def test_every_string_length_format_is_read(size: int) -> None:
    """The encoder only writes formats from the old specification."""
    data = msgpack.text(b"x" * size)
    assert data[0] in {0xBF, 0xDA, 0xDB}
    assert unpacker(data).value() == b"x" * size


@pytest.mark.gate
@given(values)
def test_truncated_data_is_refused(value: Value) -> None:
    data = pack(value)
    for end in {0, len(data) // 2, len(data) - 1}:
        with pytest.raises(SnapshotInvalid, match="truncated"):
            unpacker(data[:end]).value()


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"\xc1", "can't be read"),
        (b"\xdb\xff\xff\xff\xff", "is truncated"),
        (b"\xdf\xff\xff\xff\xff", "holds more than 100000 values"),
        (b"\xdd\xff\xff\xff\xff", "holds more than 100000 values"),
        (b"\x91" * 40 + b"\xc0", "nested deeper than 32"),
        (b"\x91" * 40_000 + b"\xc0", "nested deeper than 32"),
        (b"\x81\x01\x01", "the name 1, which is not a string"),
        (b"\xd4\x05\x00", "the unknown type 5"),
    ],
)
def test_invalid_data_is_refused_with_its_position(data: bytes, reason: str) -> None:
    """A large declared length doesn't allocate memory by itself."""
    with pytest.raises(SnapshotInvalid, match=reason) as refused:
        unpacker(data).value()
    assert "at byte" in str(refused.value)


def test_limits_apply_to_nested_values() -> None:
    """Nested lists and strings share one budget, which resets for each top-level value."""
    lists = b"\xdc\x00\x03" + b"\xdc\x9c\x40" + b"\xc0" * 40_000
    with pytest.raises(SnapshotInvalid, match="holds more than 100000 values"):
        unpacker(lists + (b"\xdc\x9c\x40" + b"\xc0" * 40_000) * 2).value()
    text = msgpack.text(b"x" * 600)
    taking = Unpacker(
        io.BytesIO(text + text + msgpack.sequence([text, text])).read, bytes_max=1_000
    )
    assert (taking.value(), taking.value()) == (b"x" * 600, b"x" * 600)
    with pytest.raises(SnapshotInvalid, match="is longer than 1000 bytes"):
        taking.value()


def test_decoder_is_freed_without_the_garbage_collector() -> None:
    """Nodes rarely run the garbage collector."""
    gc.disable()
    try:
        taking = unpacker(msgpack.sequence([msgpack.text(b"x" * 100)]))
        taking.value()
        stream = weakref.ref(taking)
        contents = weakref.ref(taking._counter)
        del taking
        assert (stream(), contents()) == (None, None)
    finally:
        gc.enable()
