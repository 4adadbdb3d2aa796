"""Input that's too large or too deep is refused before it's parsed or flattened."""

import io
import json
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import yaml

from kvorum.formats.errors import ImportInvalid
from kvorum.formats.limits import MIB, Limits
from kvorum.formats.sources import open_source
from kvorum.formats.values import LITERAL

Run = Callable[..., Any]


def count_keys(form: str, text: str, limit: int = 1_000_000) -> int:
    return len(open_source(Path("-"), form, text.encode, limits=Limits(keys=limit)).records)


def aliases(first: str, link: str, count: int) -> str:
    """Return YAML in which each anchor refers to the previous one ten times."""
    links = (f"a{n + 1}: &a{n + 1} {link % ', '.join([f'*a{n}'] * 10)}\n" for n in range(count))
    return f"a0: &a0 {first}\n" + "".join(links)


@pytest.mark.parametrize(
    ("form", "start", "entry", "end"),
    [
        ("env", "", 'K@="a\nb=\\"\nc=d"\n# e=f\n', ""),
        ("properties", "", "k@=a\\\n b=c\n# d=e\n\n", ""),
        ("json", "{", '"k@": [",\\","],', '"z": 1}'),
        ("consul", "[", '{"key": "{@"},', '{"key": "z"}]'),
        ("yaml", "a: [", "{a: []}, ", "1]"),
        ("toml", "", 'k@ = [ # =,\n{a = """=\n,""""}, # x\n]\n', ""),
        ("toml", "a = [", "'=,',", "1]"),
    ],
)
def test_keys_are_counted_before_the_rest_of_the_file_is_parsed(
    form: str, start: str, entry: str, end: str
) -> None:
    """Punctuation in strings and comments doesn't count, so a file at the limit is accepted."""
    entries = "".join(entry.replace("@", str(number)) for number in range(50))
    total = 50 + bool(end)
    assert count_keys(form, start + entries + end, limit=total) == total
    with pytest.raises(ImportInvalid, match="more than 40 keys"):
        count_keys(form, start + entries + '"\\u', limit=40)


@pytest.mark.parametrize(
    ("form", "text", "problem"),
    [
        ("yaml", aliases("x", "[%s]", 11), "more than 1,000,000 keys"),
        ("yaml", aliases("[]", "[%s]", 30), "more than 1,000,000 keys"),
        ("yaml", aliases("x" * 1_000, "[%s]", 5), "bytes in total, including repeated parts"),
        ("json", json.dumps({"x" * 100_000: [1] * 1_000}), "including repeated parts"),
        ("yaml", "a: " + "[" * 100_000, "line 1: nested more than 100 levels"),
        ("json", '{"a":' * 100_000, "nested more than 100 levels"),
        ("toml", "\n" + '"a b" . ' * 4_000 + "a = 1", "line 2: a key is nested more than 100"),
        ("toml", "[" + "'a'.b." * 2_000 + "a]", "line 1: a key is nested more than 100"),
        ("env", "A=" + "x" * 2_000 + "\nB=" + "${A}" * 1_000, "expand to more than 1 MiB"),
    ],
    ids=lambda value: value[:12],
)
def test_a_small_file_that_expands_is_refused_without_flattening_it(
    form: str, text: str, problem: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvorum.formats.sources.to_keys", Mock(side_effect=AssertionError))
    with pytest.raises(ImportInvalid, match=problem):
        count_keys(form, text)


@pytest.mark.parametrize(
    "entry",
    [
        "k@: v\n",
        "k@: # a: b\n  c: 'd'\n\n# e: f\n",
        "k@: &a@\n- x\n",
        "k@:\r\n  - a: |\r\n      b: c\r\n\r\n      - d\r\n",
        'k@:\n  "a: b\n  c: d"\n',
        "k@:\n- >\n a: b\n c: d\n",
        "k@: [\n  a: b,\n]\n",
    ],
)
def test_yaml_lines_are_counted_without_the_parser(
    entry: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The parser takes seconds to reach a million keys. Lines within a value don't count."""
    text = "".join(entry.replace("@", str(number)) for number in range(50))
    assert count_keys("yaml", text, limit=50) == 50
    monkeypatch.setattr(yaml, "parse", Mock(side_effect=AssertionError))
    with pytest.raises(ImportInvalid, match="more than 49 keys"):
        count_keys("yaml", text, limit=49)


def test_merging_the_same_keys_repeatedly_costs_nothing() -> None:
    assert count_keys("yaml", aliases("{x: 1}", "{<<: [%s]}", 30)) == 31


@pytest.mark.parametrize("line", ['a = "%s"', "a = '%s'", 'a = """\n%s"""', "a = 1 # %s"])
def test_dots_in_a_toml_string_or_comment_are_not_nesting(line: str) -> None:
    assert count_keys("toml", line % ("10.0.0.1;" * 100)) == 1


@pytest.mark.parametrize(
    ("command", "limit"),
    [
        ("kv put k @big.json", 60),
        ("kv import big.json", 1024),
        ("kv import . --prefix=", 60),
        ("schema set p/ big.json", 4),
        ("acl policy create p --rules @big.json", 4),
    ],
)
def test_an_oversized_file_is_refused_by_its_size(
    *, node: Any, kvorum: Run, tmp_path: Path, monkeypatch: Any, command: str, limit: int
) -> None:
    monkeypatch.chdir(tmp_path)
    with Path("big.json").open("wb") as file:
        file.truncate(limit * MIB + 1)
    ran = kvorum(*command.split())
    assert ran.code
    assert not node.data
    assert f"{limit * MIB + 1:,} bytes; the limit is {limit} MiB" in ran.err


@pytest.mark.usefixtures("node")
@pytest.mark.parametrize("command", ["kv put k -", "kv import - --format env"])
def test_standard_input_is_only_read_up_to_the_limit(
    kvorum: Run, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    monkeypatch.setattr("kvorum.formats.limits.STREAM_BYTES_MAX", MIB)
    monkeypatch.setattr(sys, "stdin", Mock(buffer=(stream := io.BytesIO(bytes(4 * MIB)))))
    ran = kvorum(*command.split())
    assert (ran.code, stream.tell()) == (1, 2 * MIB)
    assert "standard input: exceeds the limit of 1 MiB" in ran.err


def test_running_out_of_memory_is_reported_as_an_error() -> None:
    with pytest.raises(ImportInvalid, match="there isn't enough memory"):
        open_source(Path("-"), "json", Mock(side_effect=MemoryError))


def test_an_export_renders_its_values_once(
    node: Any, kvorum: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Deciding on a warning must not cost a trial export of each value."""
    for day in range(10, 20):
        node.store(f"k{day}", f"2026-01-{day}".encode(), LITERAL)
    monkeypatch.setattr(yaml, "dump", dump := Mock(wraps=yaml.dump))
    assert (kvorum("kv", "export", "--format", "yaml").code, dump.call_count) == (0, 1)
