"""How a command's feature level is computed, encoded, and checked."""

from collections.abc import Iterator
from contextlib import suppress

import msgspec
import pytest

from service.domain import codec, commands, levels
from service.domain.codec import admit, decode, encode, stamp
from service.domain.commands import IfAclUnchanged, KvPut
from service.domain.results import Protected
from service.domain.rollouts import Cause, CauseKind, EndRollout, RolloutPolicy
from service.errors import CommandInvalid, CommandUnknown


@pytest.fixture(autouse=True)
def fresh_rules() -> Iterator[None]:
    """Clear cached results, because these tests modify the level tables."""
    levels._level_info.cache_clear()
    yield
    levels._level_info.cache_clear()


def test_decoding_a_too_new_entry_fails_with_the_required_feature_level() -> None:
    later = levels.FEATURE_LEVEL + 1
    told = f"feature level {later}, .* level {later - 1}"
    with pytest.raises(CommandUnknown, match=told) as raised:
        decode(stamp(bytes([later]) + b"anything", 1))
    assert f"level {later}, but this version only supports level {levels.FEATURE_LEVEL};" in str(
        raised.value
    )
    for data in (b"", b"\0", bytes([levels.FIRST]), bytes([levels.FIRST]) + b"rest"):
        with pytest.raises(CommandInvalid):
            decode(stamp(data, 1))


def test_command_needs_the_highest_feature_level_of_its_fields_and_nested_commands(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A newer field with its default value doesn't count, since older nodes behave the same way."""
    assert encode(KvPut(b"k", b"v"))[0] == levels.FIRST
    assert not levels.may_require_higher_level(KvPut)
    monkeypatch.setitem(levels.COMMANDS, "KvPut", 2)
    monkeypatch.setitem(levels.FIELDS, "KvPut.flags", 3)
    levels._level_info.cache_clear()
    assert levels.may_require_higher_level(commands.KvConditional)
    assert not levels.may_require_higher_level(commands.SessionRenew)
    assert levels.required_level(IfAclUnchanged(1, KvPut(b"k", b"v"))) == 2
    assert levels.required_level(IfAclUnchanged(1, KvPut(b"k", b"v", flags=1))) == 3
    assert levels.required_level([KvPut(b"k", b"v", flags=1)]) == 3
    assert levels.required_level(commands.SessionRenew("s")) == levels.FIRST


def test_command_needs_the_feature_level_of_its_enum_members() -> None:
    command = EndRollout(1, aborts=True, reason=Cause(CauseKind.ERROR_RATE))
    assert levels.required_level(command) == 7


def test_wrapping_a_command_does_not_change_its_feature_level() -> None:
    """The encoder only inspects the innermost command, so wrappers must not gain new fields."""
    assert not [
        field for field in levels.FIELDS if field.startswith(("IfAclUnchanged.", "Idempotent."))
    ]
    for command, level in ((KvPut(b"k", b"v"), 1), (commands.BoundedTxn([]), 3)):
        wrapped = IfAclUnchanged(1, commands.Idempotent("k", b"", command, b"", None, 1, 1))
        assert encode(wrapped)[0] == levels.required_level(wrapped) == level


def test_entry_marked_with_too_low_a_feature_level_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An older node would reject the entry, so newer nodes must too."""
    monkeypatch.setitem(levels.COMMANDS, "SessionRenew", 2)
    monkeypatch.setattr(codec, "FEATURE_LEVEL", 2)
    command = commands.SessionRenew("s")
    written = encode(command)
    assert written == b"\x02" + msgspec.msgpack.encode(command)
    assert decode(stamp(written, 7)) == (7, command)
    with pytest.raises(CommandInvalid, match="feature level 1 but needs level 2"):
        decode(stamp(b"\x01" + written[1:], 7))


def test_leader_drops_unknown_fields_and_refuses_undecodable_commands() -> None:
    """A later version might assign a meaning to an unknown field.

    Deeply nested data must not reach the log either, since it could overflow another node's stack.
    The leader rejects it or, on Python 3.14 and later, drops it.
    """
    fields = [1, b"k", b"v", 7, None, ["", "", ""]]
    expected = stamp(encode(KvPut(b"k", b"v", 7)), 5)
    assert admit(b"\x01" + msgspec.msgpack.encode(fields), 5) == expected
    assert admit(b"\x01" + msgspec.msgpack.encode([*fields, {"later": 1}]), 5) == expected
    with pytest.raises(CommandUnknown):
        admit(bytes([levels.FEATURE_LEVEL + 1]), 5)
    deep = b"\x01\x97" + msgspec.msgpack.encode(fields)[1:] + b"\x91" * 100_000 + b"\xc0"
    with suppress(CommandInvalid):
        assert admit(deep, 5) == expected
    for data in (b"", b"\x00", b"\x01\xff", b"\x01\x92\x09\xa1\xff"):
        with pytest.raises(CommandInvalid):
            admit(data, 5)


def test_encode_at_omits_the_fields_of_later_levels(monkeypatch: pytest.MonkeyPatch) -> None:
    """A new field in a protection rule doesn't change the bytes stored at the previous level."""
    rejection = Protected("trial", b"a/", policy=RolloutPolicy(["1"], 1000, 2000, ["errors"]))
    monkeypatch.setitem(levels.FIELDS, "RolloutPolicy.gates", 7)
    assert levels.encode_at(rejection, 7) == msgspec.msgpack.encode(rejection)
    earlier = ["protected", "trial", b"a/", b"", [["1"], 1000, 2000]]
    assert levels.encode_at(rejection, 6) == msgspec.msgpack.encode(earlier)
