"""Values in an applied file reach exports, settings fields, and schemas unchanged."""

import json
import os
import tomllib
from base64 import b64encode
from datetime import date, time
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import yaml
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from kvorum import Client
from kvorum.formats.values import TEXT, decode_value
from kvorum.live.backlog import _apply, _to_update
from kvorum.live.canary import RolloutTracker
from kvorum.live.disk_cache import DiskCache
from kvorum.live.prefixes import Prefixes
from kvorum.live.remote import Remote
from kvorum.locks.session import LOCK_FLAGS
from service.domain.rollouts import NewValue
from service.features.rollouts.routes.receipts import _new_key
from tests.support.command_line import CommandLine
from tests.support.simulated_fleet import Fleet

EXAMPLES = int(os.environ.get("DOCUMENT_EXAMPLES", "15"))
ODD = "0 1 404 007 1.10 1e3 false no null ~ [] {} [1] / a/b /a a/ . .. ~2F ~7E2F %2F << 2026-01-31"
TEXTS = st.sampled_from(["", " 5", *ODD.split()]) | st.text(max_size=4)
SCALARS = {
    "json": st.none() | st.floats(allow_nan=False, allow_infinity=False),
    "yaml": st.none() | st.floats(),
    "toml": st.floats() | st.dates() | st.times() | st.datetimes(),
}
PARSERS = {"json": json.loads, "yaml": yaml.safe_load, "toml": tomllib.loads}


@pytest.fixture
def cli(fleet: Fleet, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> CommandLine:
    """A CLI runner with an empty store."""
    return CommandLine(fleet.worker, tmp_path, monkeypatch)


def exact(data: Any) -> str:
    """Serialize a value so that 1, 1.0, True, and "1" are distinct."""
    return json.dumps(
        data, sort_keys=True, default=lambda value: [type(value).__name__, str(value)]
    )


def toml(data: Any) -> str:
    """Format a value as inline TOML."""
    if isinstance(data, dict):
        return "{" + ",".join(f"{toml(name)}={toml(value)}" for name, value in data.items()) + "}"
    if isinstance(data, list):
        return "[" + ",".join(map(toml, data)) + "]"
    if isinstance(data, str):
        return '"' + "".join(f"\\U{ord(character):08x}" for character in data) + '"'
    return str(data) if isinstance(data, float | date | time) else json.dumps(data)


def written(document: dict[str, Any], form: str) -> str:
    """Write data to a file without using kvorum's serializers."""
    if form == "toml":
        return "\n".join(f"{toml(name)}={toml(value)}" for name, value in document.items())
    return json.dumps(document) if form == "json" else yaml.safe_dump(document, default_style='"')


def bind(schema: object, prefix: str = "app/") -> None:
    """Bind a schema."""
    with Client() as client:
        client.set_schema(prefix, schema)


@pytest.mark.slow
@pytest.mark.parametrize("form", PARSERS)
def test_random_documents_are_unchanged_after_apply_and_export(cli: CommandLine, form: str) -> None:
    """Exports, ``Any`` fields, and schemas all see the original data, and nothing is rejected."""
    numbers = count()
    data = st.recursive(
        TEXTS | st.booleans() | st.integers() | SCALARS[form],
        lambda inner: st.lists(inner, max_size=12) | st.dictionaries(TEXTS, inner),
        max_leaves=15,
    )

    @settings(max_examples=EXAMPLES, derandomize=True, phases=[Phase.generate])
    @given(st.dictionaries(TEXTS.filter(lambda name: "/" not in name), data, max_size=3), data)
    def check(others: dict[str, Any], value: Any) -> None:
        document = {**others, "v": value}
        prefix = f"app/{next(numbers)}/"
        if form == "json":
            bind({"additionalProperties": {"const": document}})
        assert not cli.apply(written(document, form), prefix, form)
        assert exact(PARSERS[form](cli.export(prefix, form))) == exact(document)
        assert exact(cli.field(Any, prefix)) == exact(value)

    check()


FIELDS = [
    (Any, ["['no', 007, 0x10, True, 1e3, '1_0']"], ["no", 7, 16, True, 1000.0, "1_0"]),
    (list[bool | str], ['[false, "false"]'], [False, "false"]),
    (list[str], ["[1.10, 'no', 007]"], ["1.10", "no", "007"]),
    (list[str | None], ["['', null]"], ["", None]),
    (list[int], ["['5', 1e23, 9007199254740993.0]\t# tab"], [5, 10**23, 2**53 + 1]),
    (dict[str, list[int]], ["{10.0.0.0/8: [1]}"], {"10.0.0.0/8": [1]}),
    (Any, ["{0: a, 1: b}", "{0: c}"], {"0": "c", "1": "b"}),
    (Any, ["[a, b]", "[c]"], ["c"]),
    (Any, ["null", "{size: 3}"], {"size": 3}),
]


@pytest.mark.gate
def test_fields_get_the_values_of_their_files(cli: CommandLine) -> None:
    """Each file is one prefix, and later ones win."""
    for row, (hint, texts, expected) in enumerate(FIELDS):
        files = {f"{row}/{place}/": f"v: {text}" for place, text in enumerate(texts)}
        assert not any(cli.apply(text, prefix) for prefix, text in files.items())
        assert exact(cli.field(hint, *files)) == exact(expected)
    assert cli.export("2/0/") == "v:\n- 1.10\n- 'no'\n- 007\n"


VERDICTS = [
    ({"maximum": 32}, "32", "500"),
    ({"anyOf": [{"type": "integer"}, {"type": "string", "pattern": "%$"}]}, "5", "'5'"),
    ({"type": "string"}, "'5'", "5"),
    ({"type": "boolean"}, "True", "'yes'"),
    ({"type": "array"}, "[a]", "{0: a}"),
    ({"additionalProperties": {"items": {"maximum": 9}}}, "{/a: [9]}", "{/a: [10]}"),
]


@pytest.mark.gate
def test_apply_checks_the_value_types_of_a_yaml_file_against_the_schema(cli: CommandLine) -> None:
    """A put has no type information, so its digits are also valid as a string."""
    for row, (schema, good, bad) in enumerate(VERDICTS):
        bind({"properties": {"v": schema}}, f"{row}/")
        assert "must" in cli.apply(f"v: {bad}", f"{row}/")
        assert not cli.apply(f"v: {good}", f"{row}/")
    assert not cli.run("kv", "put", "2/v", "6")
    assert "must match" in cli.run("kv", "put", "1/v", "6", "--flags", TEXT)


def test_overwritten_key_does_not_inherit_the_type_of_its_previous_value(cli: CommandLine) -> None:
    """The map stays a map, and flags set by other clients aren't mistaken for type markers."""
    assert not cli.apply("v: {0: 'false'}")
    Client().apply("app/", {"app/v/0": "true"})
    assert cli.field(Any) == {"0": True}
    assert not cli.apply("v: [true]")
    assert cli.field(Any) == [True]
    for flags in (1, LOCK_FLAGS, 2**63 + TEXT):
        assert not cli.run("kv", "put", "app/v/0", "5", "--flags", flags)
        assert cli.field(Any) == [5]


def test_value_type_is_preserved_in_change_events_rollout_trials_and_the_disk_cache(
    cli: CommandLine,
) -> None:
    """Just quoting a value counts as a change."""
    assert not cli.apply("v: 5")
    before = Remote(None, Prefixes("app/")).read()
    assert not cli.apply("v: '5'")
    update = _to_update(next(iter(Client().changes("app/"))))
    after = _apply(before, [update])
    assert after.keys != before.keys
    copy = DiskCache(cli.folder, [], [], ("", ""))
    copy.store(after)
    receipts = RolloutTracker(None, 60, lambda: None)
    key = _new_key("app/", NewValue(b"v", b"5", TEXT)) | {"New": b64encode(b"5")}
    receipts.receive({"Trial": {"Rollout": "1", "Keys": [key]}}, "")
    for version in (after, copy.load()[0], receipts.candidate):
        assert decode_value(version.keys["app/v"]) == "5"


def test_reapplying_an_env_file_leaves_untyped_keys_alone_unless_forced(cli: CommandLine) -> None:
    """A new type marker alone would count as a change, and start a rollout."""
    cli.worker.put("app/v", b"False")
    before = Client().get("app/v")
    assert not cli.apply("v=False", form="env")
    assert Client().get("app/v") == before
    assert not cli.run("apply", cli.folder / "in.env", "--prefix", "app/", "--yes", "--force")
    assert Client().load("app/")["v"] is False


def test_apply_only_expands_a_stored_reference_if_forced(cli: CommandLine) -> None:
    cli.worker.put("app/v", b"${a}")
    assert "use kvorum apply with --force" in cli.apply("a=x\nv=${a}", form="env")
    assert not cli.run("apply", cli.folder / "in.env", "--prefix", "app/", "--yes", "--force")
    assert cli.field(Any) == "x"


@pytest.mark.gate
def test_unchanged_keys_do_not_count_toward_the_log_entry_limit(cli: CommandLine) -> None:
    document = dict.fromkeys("abc", "x" * 400_000)
    for name, value in document.items():
        cli.worker.put(f"app/{name}", value.encode())
    assert not cli.apply(json.dumps(document | {"v": 1}), form="json")
    assert cli.field(Any) == 1
    rewritten = json.dumps(dict.fromkeys(document, "y" * 400_000))
    assert "exceeds the log entry limit" in cli.apply(rewritten, form="json")


def test_apply_stops_reading_at_its_own_key_limit(cli: CommandLine) -> None:
    """The syntax error at the end is never reached."""
    assert "more than 10,000 keys" in cli.apply("a=1\n" * 10_001 + "?", form="env")
