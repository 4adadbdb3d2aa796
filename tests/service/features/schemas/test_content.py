"""Schemas check the YAML or JSON in a value."""

import json
from typing import Any
from unittest.mock import Mock

import pytest

from service.features.schemas import content, isolation
from service.features.schemas.limits import TOO_COSTLY, TooCostly
from tests.service.features.backup.test_tables import KVORUM
from tests.service.features.schemas.test_checking import NUMBER, field, judged
from tests.service.features.schemas.test_routes import bind

POOL = {
    "type": "object",
    "properties": {"size": NUMBER, "share": {"type": "number"}, "base": {}},
    "required": ["size"],
    "additionalProperties": False,
}
YAML = {"contentMediaType": "application/yaml", "contentSchema": POOL}
JSON = YAML | {"contentMediaType": "application/json"}
INVALID = "a must be valid YAML, with unique keys and no custom tags"
TOO_DEEP = "a must not be nested more than 100 levels deep"
REPEATS = "a must not expand aliases to more than 1,000,000 characters"


def chain(link: str, count: int) -> str:
    """A list of anchors. In each ``link``, ``@`` becomes an alias of the previous item."""
    links = (f"- &n{place + 1} {link.replace('@', f'*n{place}')}\n" for place in range(count))
    return "- &n0 {a: 1}\n" + "".join(links)


@pytest.mark.gate
@pytest.mark.parametrize(
    ("schema", "text", "reason"),
    [
        (YAML, "size: 0x9\nshare: .5\n---\n", ""),
        (YAML, "size: 10", "a/size must be at most 9"),
        (YAML, '{"size": 10}', "a/size must be at most 9"),
        (YAML, "size: '5'", "a/size must be an integer"),
        (YAML, "size: 1\nshare: .nan", "a/share must be a number"),
        (YAML, "base: 1", "a/size is missing"),
        (YAML, "", "a must be a map"),
        (YAML, "base: &b {size: 10}\n<<: *b", "a/size must be at most 9"),
        (YAML, "base: &b {size: 10}\n<<: *b\nsize: 1", ""),
        (YAML, "size: 1\n---\nsize: 10", "a/#2/size must be at most 9"),
        (JSON, '{"size": 9, "share": 1e-3}', ""),
        (JSON, '{"size": 10}', "a/size must be at most 9"),
        ({"anyOf": [{"type": "null"}, YAML]}, "size: 10", "a/size must be at most 9"),
        ({"items": YAML}, '["size: 10"]', "a/0/size must be at most 9"),
        (YAML | {"format": "binary"}, "size: 10", "a/size must be at most 9"),
        (YAML | {"contentEncoding": "base64"}, "e30=", ""),
        (YAML | {"contentMediaType": "text/html"}, "[", ""),
        ({"contentMediaType": "text/x-yaml; a=b"}, "[", f"{INVALID}; see line 1, column 2"),
        # The libraries' own errors would quote the secret.
        (YAML, "size: hunter2", "a/size must be an integer"),
        (YAML, "size: 1\nhunter2: 1", "a/* is not a known field"),
        (YAML, "base: *hunter2", f"{INVALID}; see line 1, column 7"),
        (YAML, "base: !hunter2 a", f"{INVALID}; see line 1, column 7"),
        (YAML, "hunter2: 1\nhunter2: 2", f"{INVALID}; see line 2, column 1"),
        (YAML, "base: hunter2\x01", INVALID),
        (JSON, '{\n"size": hunter2}', "a must be valid JSON; see line 2, column 9"),
        (
            JSON,
            '{"hunter2": 1, "hunter2": 2}',
            "a must be valid JSON, with unique keys and finite numbers",
        ),
        # Malicious input
        (YAML, "!!python/object/apply:os.getpid []", f"{INVALID}; see line 1, column 1"),
        (YAML, "%TAG ! long\n---\nsize: 1", "a must not have a %TAG directive"),
        (YAML, "&a {<<: *a}", "a must not have an alias inside its own anchor"),
        (YAML, chain("[@, @]", 20), REPEATS),
        (YAML, chain("{<<: [@, @]}", 20), REPEATS),
        (YAML, "---\n".join([chain("[@, @]", 13)] * 5), REPEATS),
        (YAML, f"[&a {'x' * 10_000}{', *a' * 101}]", REPEATS),
        (YAML, chain("[@]", 101), TOO_DEEP),
        (YAML, "- " * 10_000, TOO_DEEP),
        (YAML, "size: " + "9" * 5_000, INVALID),
        (JSON, "[" * 100_000, f"a {TOO_COSTLY}"),
    ],
    ids=lambda value: value[:30] if isinstance(value, str) else "",
)
def test_documents_are_checked_without_quoting_them(schema: Any, text: str, reason: str) -> None:
    """Each reason is compared in full, so it can't contain a secret."""
    assert judged(field(schema), "a", text.encode()) == reason


def test_parsing_stops_when_the_time_is_used_up() -> None:
    """The parser checks its time budget as it reads."""
    parse = content.parser_for("application/yaml")
    assert parse
    with pytest.raises(TooCostly):
        parse("- 1\n" * 100, Mock(spend=Mock(side_effect=[None] * 50 + [TooCostly])))


@pytest.mark.gate
def test_a_child_process_checks_documents(monkeypatch: pytest.MonkeyPatch) -> None:
    """The parser fits within a check's memory limit in a small container."""
    monkeypatch.setattr(isolation, "QUICK_BYTES_MAX", 0)
    monkeypatch.setattr(isolation.LARGE, "bytes_max", isolation.SMALL_MEMORY_BYTES_MAX)
    assert judged(field(YAML), "a", b"size: 10") == "a/size must be at most 9"


@pytest.mark.gate
@pytest.mark.parametrize("initial_level", [6])
def test_an_earlier_schema_keeps_its_meaning_until_it_is_bound_again(worker: Any) -> None:
    """A restore preserves each schema's semantics. Consul-format snapshots leave schemas alone."""

    def is_checked() -> bool:
        status = worker.call("PUT", "/v1/kv/app/a", b"size: 10").status
        shown: bool = json.loads(worker.call("GET", "/v1/schema/app/").body)["ChecksContent"]
        assert status == (422 if shown else 200)
        return shown

    worker.put("app/a", b"size: 10")
    bind(worker, "app/", field(YAML))
    assert is_checked()
    checked_at_level_6 = worker.call("GET", KVORUM).body
    # A schema that was bound before release 1.3 has no row in this table.
    worker.agent.machine._connection.execute("DELETE FROM content_checks")
    before_upgrade = worker.call("GET", KVORUM).body
    assert worker.call("PUT", KVORUM, before_upgrade).status == 200
    assert not is_checked()
    worker.raise_level()
    assert not is_checked()
    after_upgrade = worker.call("GET", KVORUM).body
    of_consul = worker.call("GET", "/v1/snapshot").body

    bound = bind(worker, "app/", field(YAML))
    assert bound["Violations"] == [{"Key": "app/a/size", "Rule": "must be at most 9"}]
    assert bind(worker, "app/", field(YAML))["Index"] == bound["Index"]
    bind(worker, "removed/", {})
    assert worker.call("DELETE", "/v1/schema/removed/").status == 200
    bound_again = worker.call("GET", KVORUM).body
    for archive, expected in [
        (of_consul, True),
        (before_upgrade, False),
        (bound_again, True),
        (after_upgrade, False),
        (of_consul, False),
        (checked_at_level_6, True),
    ]:
        assert worker.call("PUT", "/v1/snapshot", archive).status == 200
        assert is_checked() is expected


def test_ordinary_yaml_does_not_need_the_slow_parser(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only tabs that libyaml rejects do. A large value could exhaust the time limit that way."""
    assert judged(field(YAML), "a", b"size: 1\n\t\nshare: 1") == ""
    monkeypatch.setattr("yaml.scanner.Scanner.__init__", Mock(side_effect=AssertionError))
    assert judged(field(YAML), "a", b"size: 10") == "a/size must be at most 9"
