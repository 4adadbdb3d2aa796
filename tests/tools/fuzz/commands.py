"""Generates valid and malformed commands, as a follower would forward them to the leader.

They're derived from the types in :mod:`service.domain.commands`, so new commands are included
automatically. Most can't be sent through the API, and only the leader's validation keeps them out
of the log.
"""

from collections.abc import Iterator
from random import Random
from typing import Any

import msgspec
from msgspec import inspect

from service.domain.codec import decode, encode, stamp
from service.domain.commands import CheckState, Command, SwitchAcl
from service.domain.entries import Row
from service.domain.levels import FEATURE_LEVEL, FIRST
from service.errors import CommandInvalid, CommandUnknown
from service.features.state import REGISTRY
from tests.tools.fuzz.by_type import Maker, maker_of, some
from tests.tools.fuzz.inputs import COMMAND, LEADER, Input
from tests.tools.fuzz.values import DEPTHS, chance, damaged_bytes, damaged_value, number, weighted

RESTORES = tuple(f"00000000-0000-4000-9000-00000000000{number}" for number in range(2))
"""IDs for concurrent restores."""


_LEVELS = ((9, FIRST), (1, FEATURE_LEVEL))
_DAMAGES = ((6, ""), (4, "value"), (2, "bytes"), (0.2, "depth"), (0.2, "level"))


def make(rng: Random) -> Iterator[Input]:
    """Generate one command, or the command sequence for a restore."""
    for tree in _restore(rng) if chance(rng, 0.05) else (_COMMAND(rng),):
        yield Input(COMMAND, LEADER, _without_lock(_encoded(rng, tree)))


def _without_lock(data: bytes) -> bytes:
    """Turn a command that enables ACLs into one that disables them, since the checker has no
    token.
    """
    try:
        _, command = decode(stamp(data, 0))
    except (CommandInvalid, CommandUnknown):
        return data
    if isinstance(command, SwitchAcl) and command.enabled:
        return encode(msgspec.structs.replace(command, enabled=False))
    return data


def _encoded(rng: Random, tree: Any) -> bytes:
    """Encode a command, corrupting it half of the time."""
    how = weighted(rng, _DAMAGES)
    if how == "value":
        tree = damaged_value(rng, tree)
    data = msgspec.msgpack.encode(tree)
    if how == "bytes":
        data = damaged_bytes(rng, data)
    elif how == "depth":
        data = b"\x9f" + data[1:] + b"\x91" * rng.choice(DEPTHS)
    level = rng.randrange(256) if how == "level" else weighted(rng, _LEVELS)
    return bytes((level,)) + data


def _restore(rng: Random) -> Iterator[Any]:
    """Generate the commands for a complete restore, in order."""
    restore = rng.choice(RESTORES)
    parts = rng.randrange(4)
    yield [60, restore]
    for part in range(parts):
        yield [61, restore, part, some(rng, _ROW), some(rng, _record)]
    yield [62, restore, parts, number(rng), number(rng)]


def _record(rng: Random) -> Any:
    """Generate a non-key snapshot record in its staged form."""
    name = rng.choice(tuple(_KINDS))
    tree = _KINDS[name](rng)
    if chance(rng, 0.2):
        tree = damaged_value(rng, tree)
    return [name, msgspec.msgpack.encode(tree)]


def _command_maker() -> Maker:
    """Return a command generator. State comparisons are expensive, so they're rarely chosen."""
    union = inspect.type_info(Command)
    assert isinstance(union, inspect.UnionType)
    check = inspect.type_info(CheckState)
    makers = [maker_of(kind) for kind in union.types if kind != check]
    return lambda rng: rng.choice(makers)(rng)


_COMMAND = _command_maker()
_ROW = maker_of(inspect.type_info(Row))
_KINDS = {
    kind.name: maker_of(inspect.type_info(kind.type))
    for table in REGISTRY.tables
    for kind in table.records
}
