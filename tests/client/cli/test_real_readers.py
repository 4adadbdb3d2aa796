"""A file's usual reader gets the same data through kvorum, or kvorum refuses and names the key.

Each test generates a file, converts it to keys and back out, and runs the real reader on both ends.
Spring and .NET aren't Python packages, so their tests use models of their flattening rules.

The generators leave out the following, mostly because the keys can't tell two meanings apart.
docs/reference/values.md lists them under "What a reader can get differently".

- A top-level name such as ``db/port``, which is also how a file names a nested key.
- Unquoted YAML names such as ``404`` and ``on``, since every key is a string.
- YAML that kvorum refuses, such as ``no`` and ``0644``.
- Across formats, the values that only one has, and ``1e6``, which PyYAML reads as a string.
- For Spring, ``True`` and dates, whose spelling it accepts but doesn't keep.
- For variables, nulls, which they can't hold, and names that differ only in case (refused).
- For Dynaconf, :data:`DYNACONF_SYNTAX`, references under a name with a dot, which are refused, and
  two things that only its file reader does: convert times to UTC, and uppercase ``db.host``.
- For pydantic-settings, ``0x1F``, ``Any`` fields, and capitalized sections, whose variables may be
  meant for aliases.
"""

import io
import json
import os
import sys
import tomllib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import yaml
from dotenv import dotenv_values
from dynaconf import Dynaconf
from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis import strategies as st
from pydantic import create_model
from pydantic_settings import BaseSettings

from kvorum import Entry
from kvorum.cli.programs.environment import Environment
from kvorum.formats.limits import IMPORT_LIMITS
from kvorum.formats.properties_file import read_properties
from kvorum.formats.sources import open_source
from kvorum.formats.targets import document, write_stream
from kvorum.formats.values import get_flags, tag_value

SEED = int(os.environ.get("KVORUM_TEST_SEED", "1"))
EXAMPLES = int(os.environ.get("KVORUM_TEST_EXAMPLES", "20"))
NAMES = [
    "db",
    "pool_size",
    "max-age",
    "API_KEY",
    "Acme",
    "uvicorn.error",
    "0",
    "404",
    "/login",
    "//",
]
TEXTS = [
    *["shop", "", " padded ", "two\nlines\n", "é😀", "it's", '"quoted"', "C:\\dir", "a=b", "#fff"],
    *["8.10", "12345678", "007", "12e4567", "1234e56", "0x1F", "10_000", "inf", "12 # rear"],
    *["true", "False", "no", "null", "~", "[]", "{}", '["a"]', '{"a": 1}', "{a = 1}", "a,b"],
    *["2026-01-31", "2000-10-30T18:24:39Z", "12:30", "08:15:00", "https://x.example/?a=1&b=%20"],
]
DYNACONF_SYNTAX = [
    *['"quoted"', "0x1F", "10_000", "inf", "False", "{a = 1}", "12e4567"],
    *["2026-01-31", "2000-10-30T18:24:39Z", "08:15:00"],
]
"""Strings that are stored without a type, and so can't be told from text meant for Dynaconf."""
STRINGS = [json.dumps(text, ensure_ascii=False) for text in TEXTS]
NUMBERS = ["0", "-1", "5432", "12345678901234567890", "0.5", "1.10", "1.0e+3", "true", "false"]
YAML_ONLY = ["True", "FALSE", "0x1F", ".5", "+1", "~", "plain text", "v1.2", "2026-01-31"]
YAML_TIMES = ["2000-10-30T18:24:39Z", "2001-12-14 21:59:43.10 -5", "12:30", "12:30:00", "1:30.5"]
TOML_ONLY = ["1_000", "0x1F", "+1.5", "2026-01-31", "2000-10-30T18:24:39Z", "08:15:00"]
SCALARS = {
    "json": [*STRINGS, *NUMBERS, "null"],
    "yaml": [*STRINGS, *NUMBERS, "null", *YAML_ONLY, *YAML_TIMES],
    "toml": [*STRINGS, *NUMBERS, *TOML_ONLY],
}
READERS: dict[str, Callable[[str], Any]] = {
    "json": json.loads,
    "yaml": yaml.safe_load,
    "toml": tomllib.loads,
}


def draw_tree(data: st.DataObject, scalars: list[str], top_names: list[str] = NAMES) -> Any:
    """Generate a document whose leaves are the source text of a scalar.

    The first example has every scalar and name, so that even a short run covers them.
    """
    if not data.draw(st.integers(0, 200)):
        parts = [*scalars, [], {}, [{"host": scalars[0]}], scalars]
        sections = {f"s{number}": {"v": part} for number, part in enumerate(parts)}
        names = dict.fromkeys(NAMES, scalars[0])
        return sections | {"names": names, "deep": {"er": names}} | dict.fromkeys(top_names, "1")
    values = st.recursive(
        st.sampled_from(scalars),
        lambda inner: (
            st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(NAMES), inner, max_size=4)
        ),
        max_leaves=8,
    )
    return data.draw(st.dictionaries(st.sampled_from(top_names), values, min_size=1, max_size=3))


def source(tree: Any, form: str, *, is_root: bool = True) -> str:
    """Write a tree as a file."""
    if isinstance(tree, str):
        return tree
    if isinstance(tree, list):
        return f"[{', '.join(source(item, form, is_root=False) for item in tree)}]"
    equals = " =" if form == "toml" else ":"
    pairs = [f'"{name}"{equals} {source(tree[name], form, is_root=False)}' for name in tree]
    return "\n".join(pairs) if is_root and form != "json" else f"{{{', '.join(pairs)}}}"


def stored(text: str, form: str) -> dict[str, bytes]:
    """Return the keys that ``kvorum apply`` stores for a file, in the order of a listing."""
    records = open_source(Path("-"), form, text.encode).records
    return dict(sorted((it.key, tag_value(it.read(), it.flags)) for it in records))


def exported(keys: dict[str, bytes], form: str) -> str:
    entries = (Entry(key, bytes(value), get_flags(value)) for key, value in keys.items())
    write_stream(entries, form, "", stream := io.BytesIO())
    return stream.getvalue().decode()


def outputs(keys: dict[str, bytes], form: str) -> Iterator[str]:
    """Yield the sidecar's file and an export, which must also import as the same keys."""
    yield document(keys, form).decode()
    yield (text := exported(keys, form))
    if form != "json":
        assert stored(text, form) == keys


def variables(keys: dict[str, bytes], style: str) -> dict[str, str]:
    built = Environment("APP_", [sys.executable], {}, style).build(keys)
    return {name.decode(): value.decode() for name, value in built.items()}


@contextmanager
def environment(contents: dict[str, str]) -> Iterator[None]:
    with patch.dict(os.environ, contents, clear=True):
        yield


def leaves(data: Any, path: tuple[Any, ...] = ()) -> dict[tuple[Any, ...], Any]:
    """Return the scalars and empty containers by path."""
    if not (data and isinstance(data, dict | list)):
        return {path: data}
    parts = data.items() if isinstance(data, dict) else enumerate(data)
    return {at: leaf for name, part in parts for at, leaf in leaves(part, (*path, name)).items()}


def exact(data: Any) -> dict[tuple[Any, ...], str]:
    """Prepare data for a comparison in which ``1``, ``1.0``, and ``True`` all differ."""
    return {path: repr(leaf) for path, leaf in leaves(data).items()}


def generated(test: Callable[..., None]) -> Callable[..., None]:
    options = settings(
        max_examples=EXAMPLES, phases=[Phase.generate], suppress_health_check=list(HealthCheck)
    )
    return seed(SEED)(options(given(data=st.data())(test)))


@pytest.fixture(autouse=True)
def _print_seed() -> None:
    print(f"KVORUM_TEST_SEED={SEED}")  # noqa: T201 - to reproduce a failure


@pytest.mark.parametrize("form", READERS)
@generated
def test_a_file_reads_the_same_in_its_own_format(form: str, data: st.DataObject) -> None:
    text = source(draw_tree(data, SCALARS[form]), form)
    for output in outputs(stored(text, form), form):
        assert exact(READERS[form](output)) == exact(READERS[form](text))


@generated
def test_a_file_reads_the_same_in_another_format(data: st.DataObject) -> None:
    """These are the values that every format has."""
    first, second = data.draw(st.permutations(list(READERS)))[:2]
    text = source(draw_tree(data, [*STRINGS, *NUMBERS]), first)
    for output in outputs(stored(text, first), second):
        assert exact(READERS[second](output)) == exact(READERS[first](text))


@generated
def test_python_dotenv_reads_the_same_variables(data: st.DataObject) -> None:
    bare = [text for text in TEXTS if "\n" not in text]
    values = st.sampled_from([*STRINGS, *bare, "'$ecret'", "${HOST}/app"])
    pairs = data.draw(st.dictionaries(st.sampled_from(["PORT", "DB_URL", "DB__TLS"]), values))
    text = "HOST=db\n" + "".join(f"{name}={value}\n" for name, value in pairs.items())
    keys, expected = stored(text, "env"), dict(dotenv_values(stream=io.StringIO(text)))
    for output in outputs(keys, "env"):
        assert dotenv_values(stream=io.StringIO(output)) == expected
    assert variables(keys, "flat") == {f"APP_{name}": value for name, value in expected.items()}


@generated
def test_spring_gets_the_properties_that_it_would_make_of_the_yaml(data: st.DataObject) -> None:
    """Spring flattens an empty list to an empty property, and an empty map to nothing."""
    tree = draw_tree(data, [*STRINGS, "5432", "true", "null"])
    text = source({"app": tree, "hosts": [], "labels": {}, "text": '"[]"'}, "yaml")
    expected = {}
    for path, leaf in leaves(yaml.safe_load(text)).items():
        name = "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in path)[1:]
        if leaf != {}:
            is_empty = leaf in (None, [])
            expected[name] = leaf if isinstance(leaf, str) else "" if is_empty else json.dumps(leaf)
    for output in outputs(stored(text, "yaml"), "properties"):
        assert dict(read_properties(output, IMPORT_LIMITS)) == expected


@generated
def test_dotnet_gets_the_settings_that_it_would_make_of_the_json(data: st.DataObject) -> None:
    """To .NET, a null, an empty section, and a missing setting are much the same."""
    text = source(draw_tree(data, SCALARS["json"]), "json")
    expected = {
        "APP_" + ":".join(map(str, path)): str(leaf)
        for path, leaf in leaves(json.loads(text, parse_int=str, parse_float=str)).items()
        if leaf not in (None, {}, [], "")
    }
    found = variables(stored(text, "json"), "dotnet")
    assert {name.replace("__", ":"): value for name, value in found.items() if value} == expected


@pytest.mark.parametrize("form", ["yaml", "toml"])
@generated
def test_dynaconf_gets_the_same_settings(form: str, tmp_path: Path, data: st.DataObject) -> None:
    """The variables are shuffled, as a shell does, unless there's a reference."""
    skipped = {"null", "~", *YAML_TIMES[:2], *map(json.dumps, DYNACONF_SYNTAX)}
    scalars = [it for it in SCALARS[form] if it not in skipped]
    tree = draw_tree(data, scalars, ["db", "API_KEY", "pool_size"])
    if has_reference := data.draw(st.booleans()):
        tree = tree | {"api": {"url": '"@format https://{this.api.zone}"', "zone": '"eu"'}}
    (path := tmp_path / f"settings.{form}").write_text(text := source(tree, form))
    found = variables(stored(text, form), "dynaconf")
    with environment({}):
        expected = Dynaconf(settings_files=[path], root_path=tmp_path).as_dict()
    shuffled = dict(data.draw(st.permutations(list(found.items()))))
    with environment(found if has_reference else shuffled):
        assert exact(Dynaconf(envvar_prefix="APP", root_path=tmp_path).as_dict()) == exact(expected)


class Settings(BaseSettings, env_prefix="APP_", env_nested_delimiter="__"):
    """The base class that docs/guides/exec.md describes."""


def annotation(value: Any, data: st.DataObject) -> Any:
    """Choose a type that an application might declare for a value."""
    if isinstance(value, list):
        return list[Any]
    if not isinstance(value, dict):
        return int | None if value is None else type(value)
    fields = {name: annotation(part, data) for name, part in value.items()}
    with_defaults: Any = {name: (kind, 60) for name, kind in fields.items()}
    if value and all(map(str.isidentifier, value)) and not data.draw(st.booleans()):
        return create_model("Section", **with_defaults)
    if len(kinds := set(fields.values())) == 1:
        return dict[str, kinds.pop()]  # type: ignore[misc]  # built at run time
    return dict[str, Any] if not kinds else create_model("Section", **with_defaults)


@generated
def test_pydantic_settings_gets_the_same_settings(data: st.DataObject) -> None:
    scalars = [*STRINGS, *NUMBERS, "True", ".5", "+1"]
    tree = draw_tree(data, scalars, ["db", "pool_size", "dataSource"])
    content = yaml.safe_load(text := source(tree, "yaml"))
    fields: Any = {name: annotation(content[name], data) for name in content}
    model = create_model("Generated", __base__=Settings, **fields)
    with environment({}):
        expected = model(**content).model_dump()
    with environment(variables(stored(text, "yaml"), "pydantic")):
        assert exact(model().model_dump()) == exact(expected)
