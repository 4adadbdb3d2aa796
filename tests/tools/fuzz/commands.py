"""Generates valid and damaged commands, as a follower forwards them to the leader.

They are derived from the types in :mod:`service.domain.commands`, so new commands are included
automatically. No client could send most of them. Only the leader's check keeps them out of the log.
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
"""Ids of restores that are under way at the same time."""


_LEVELS = ((9, FIRST), (1, FEATURE_LEVEL))
_DAMAGES = ((6, ""), (4, "value"), (2, "bytes"), (0.2, "depth"), (0.2, "level"))


def make(dice: Random) -> Iterator[Input]:
    """One command, or the few that a restore consists of."""
    for tree in _restore(dice) if chance(dice, 0.05) else (_COMMAND(dice),):
        yield Input(COMMAND, LEADER, _without_lock(_encoded(dice, tree)))


def _without_lock(data: bytes) -> bytes:
    """The same command, unless it turns access control on: the judge has no token. Then the command
    that turns it off.
    """
    try:
        _, command = decode(stamp(data, 0))
    except (CommandInvalid, CommandUnknown):
        return data
    if isinstance(command, SwitchAcl) and command.enabled:
        return encode(msgspec.structs.replace(command, enabled=False))
    return data


def _encoded(dice: Random, tree: Any) -> bytes:
    """The bytes of a command; half of the time something is wrong with it."""
    how = weighted(dice, _DAMAGES)
    if how == "value":
        tree = damaged_value(dice, tree)
    data = msgspec.msgpack.encode(tree)
    if how == "bytes":
        data = damaged_bytes(dice, data)
    elif how == "depth":
        data = b"\x9f" + data[1:] + b"\x91" * dice.choice(DEPTHS)
    level = dice.randrange(256) if how == "level" else weighted(dice, _LEVELS)
    return bytes((level,)) + data


def _restore(dice: Random) -> Iterator[Any]:
    """The commands of a whole restore, in their order."""
    restore = dice.choice(RESTORES)
    parts = dice.randrange(4)
    yield [60, restore]
    for part in range(parts):
        yield [61, restore, part, some(dice, _ROW), some(dice, _record)]
    yield [62, restore, parts, number(dice), number(dice)]


def _record(dice: Random) -> Any:
    """What an archive holds beside keys, as it is laid aside."""
    name = dice.choice(tuple(_KINDS))
    tree = _KINDS[name](dice)
    if chance(dice, 0.2):
        tree = damaged_value(dice, tree)
    return [name, msgspec.msgpack.encode(tree)]


def _command_maker() -> Maker:
    """Any command; a comparison of all nodes' states costs so much that it is rare."""
    union = inspect.type_info(Command)
    assert isinstance(union, inspect.UnionType)
    check = inspect.type_info(CheckState)
    makers = [maker_of(kind) for kind in union.types if kind != check]
    return lambda dice: dice.choice(makers)(dice)


_COMMAND = _command_maker()
_ROW = maker_of(inspect.type_info(Row))
_KINDS = {
    kind.name: maker_of(inspect.type_info(kind.type))
    for table in REGISTRY.tables
    for kind in table.records
}
