"""Tests that released feature levels never change.

``level-N.txt`` lists the commands, fields, stored records, and tables at feature level N. Older
nodes rely on them during rolling upgrades, so a listing is frozen once it's released. When you
release a new level, save the output of ``python tests/compat/test_levels.py N``.
"""

import enum
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, get_args

import msgspec
import pytest

from service.domain import levels
from service.domain.acl.records import Record
from service.domain.catalog.autopilot import AutopilotConfiguration
from service.domain.change_facts import ChangeFacts
from service.domain.commands import Command
from service.domain.levels import FIRST
from service.domain.results import Result
from service.domain.txn import _VERBS
from service.features.state import REGISTRY
from service.store.disk import schema

HERE = Path(__file__).parent
LATER_FIELDS = levels.FIELDS | levels.IGNORED_FIELDS
RULE_FIELDS = {
    name: level for name, level in levels.FIELDS.items() if name.startswith("RolloutPolicy.")
}
"""Protection rules can gain fields, because they are stored with ``levels.encode_at``."""
HELP = """
Released definitions must not change, because older nodes take part in rolling upgrades. Give each
addition a feature level in service/domain/levels.py (see docs/development/adding-a-feature.md).
A struct stored as MessagePack can only gain a field if it is written with levels.encode_at.
"""


def listing(level: int) -> str:
    """Render the listing for a feature level."""
    kept = [*get_args(Result), *get_args(Record), AutopilotConfiguration]
    if level >= 7:
        kept.append(ChangeFacts)
    tables = schema.at_level(REGISTRY.tables, level)
    kinds = [(kind.name, kind) for table in tables for kind in table.records]
    parts = {
        "commands": _classes([Command], level, fields=LATER_FIELDS),
        "kept in the state": _classes(kept, level, fields=RULE_FIELDS),
        "archives on their way": [f"{name}: {_told(field.type, level)}" for name, field in kinds],
        "verbs of transactions": [
            verb for verb in _VERBS if levels.VERBS.get(verb, FIRST) <= level
        ],
        "tables": [
            repr(sql or name)
            for _, name, _, sql in schema.expected_schema_text(REGISTRY.tables, level)
        ],
    }
    told = [[f"[{title}]", *sorted(lines), ""] for title, lines in parts.items()]
    return "\n".join(line for part in told for line in part)


def _classes(kinds: Sequence[Any], level: int, fields: dict[str, int]) -> list[str]:
    """Describe each class that the types reference, with its tag and ordered fields."""
    lines = []
    for name, node in _named(kinds).items():
        if levels.COMMANDS.get(name, FIRST) > level:
            continue
        if issubclass(node.cls, enum.Enum):
            members = (
                f"{member.name}={member.value}"
                for member in node.cls
                if levels.ENUM_MEMBERS.get(f"{name}.{member.name}", FIRST) <= level
            )
            lines.append(f"{name}: {', '.join(members)}")
            continue
        known = [
            field for field in node.fields if fields.get(f"{name}.{field.name}", FIRST) <= level
        ]
        told = [_field(field, level) for field in known]
        lines.append(f"{name} {getattr(node, 'tag', None)}: {', '.join(told)}")
    return lines


def _field(field: msgspec.inspect.Field, level: int) -> str:
    text = f"{field.name} {_text(field.type, level)}"
    if field.default_factory is not msgspec.NODEFAULT:
        return f"{text}={_value(field.default_factory(), level)}"
    return text if field.required else f"{text}={_value(field.default, level)}"


def _value(value: object, level: int) -> str:
    """Format a default value, including fields that a command's repr hides."""
    if not isinstance(value, msgspec.Struct):
        return repr(value)
    kind = type(value).__name__
    names = [
        name for name in value.__struct_fields__ if LATER_FIELDS.get(f"{kind}.{name}", 0) <= level
    ]
    shown = ", ".join(f"{name}={_value(getattr(value, name), level)}" for name in names)
    return f"{kind}({shown})"


def _text(node: msgspec.inspect.Type, level: int) -> str:
    """Format a type, omitting classes introduced at later levels."""
    if isinstance(node, msgspec.inspect.UnionType):
        names = [_text(option, level) for option in node.types]
        return "|".join(name for name in names if levels.COMMANDS.get(name, FIRST) <= level)
    if hasattr(node, "cls"):
        return str(node.cls.__name__)
    values = msgspec.structs.astuple(node)
    inner = [value if isinstance(value, tuple) else (value,) for value in values]
    parts = [part for some in inner for part in some if isinstance(part, msgspec.inspect.Type)]
    name = type(node).__name__.removesuffix("Type").lower()
    return f"{name}[{', '.join(_text(part, level) for part in parts)}]" if parts else name


def _told(kind: Any, level: int) -> str:
    return _text(msgspec.inspect.type_info(kind), level)


def _named(kinds: Sequence[Any]) -> dict[str, Any]:
    """Return the classes that the types reference, by name."""
    found = _nodes(tuple(msgspec.inspect.multi_type_info(kinds)))
    return {node.cls.__name__: node for node in found if hasattr(node, "cls")}


def _nodes(node: Any) -> Iterator[Any]:
    if isinstance(node, msgspec.inspect.Type):
        yield node
    if isinstance(node, msgspec.Struct):
        node = msgspec.structs.astuple(node)
    if isinstance(node, tuple):
        for part in node:
            yield from _nodes(part)


@pytest.mark.parametrize("path", sorted(HERE.glob("level-*.txt")), ids=lambda path: path.stem)
def test_released_feature_levels_never_change(path: Path) -> None:
    """Adding or changing a command, field, or table requires a new feature level."""
    assert listing(int(path.stem.removeprefix("level-"))) == path.read_text(encoding="utf-8"), HELP


def test_feature_levels_list_only_existing_commands_fields_and_tables() -> None:
    commands = _named([Command, *get_args(Result)])
    fields = {
        f"{name}.{field.name}"
        for name, node in commands.items()
        for field in getattr(node, "fields", ())
    }
    assert levels.COMMANDS.keys() <= commands.keys()
    assert LATER_FIELDS.keys() <= fields
    assert all(FIRST <= table.level <= levels.FEATURE_LEVEL for table in REGISTRY.tables)
    for known in (levels.COMMANDS, LATER_FIELDS):
        assert all(FIRST < level <= levels.FEATURE_LEVEL for level in known.values())


if __name__ == "__main__":
    sys.stdout.write(listing(int(sys.argv[1])))
