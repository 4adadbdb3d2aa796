"""Output and exit codes of the ``kvorum kv`` commands."""

import io
import json
import os
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from kvorum import Client, ClientError, PermissionDenied
from kvorum.cli.main import run
from tests.support.closed_port import CLOSED_ADDRESS

Run = Callable[..., Any]


class Input(io.TextIOWrapper):
    """A fake stdin that can pose as a terminal."""

    def __init__(self, content: bytes, terminal: bool = False) -> None:
        super().__init__(io.BytesIO(content))
        self._terminal = terminal

    def isatty(self) -> bool:
        """Return the configured value."""
        return self._terminal


def test_get_writes_the_bytes_and_nothing_else(node: Any, kvorum: Run) -> None:
    node.store("bin", b"\x00\xff\r\n")
    assert kvorum("kv", "get", "bin") == (0, b"\x00\xff\r\n", "")


def test_get_of_a_missing_key_is_exit_code_1(node: Any, kvorum: Run) -> None:
    """The message names the key."""
    ran = kvorum("kv", "get", "absent", "--consistent")
    assert (ran.code, ran.out) == (1, b"")
    assert "no such key: absent" in ran.err
    assert node.requests[0] == ("GET", "/v1/kv/absent?consistent")
    assert "under" not in ran.err
    node.store("absent/0", b"a")
    assert kvorum("kv", "get", "absent").err.endswith(
        "1 key under it; run: kvorum kv list absent/\n"
    )


@pytest.mark.parametrize(
    ("key", "warns"), [("/a", True), ("a//b", True), ("./a", True), ("a/.b/", False)]
)
@pytest.mark.usefixtures("node")
def test_put_warns_if_no_url_can_address_the_key(kvorum: Run, key: str, warns: bool) -> None:
    result = kvorum("kv", "put", key, "v")
    assert (result.code, "warning: no /v1/kv/ URL" in result.err) == (0, warns)


def test_put_and_get_show_the_deadline_of_a_ttl(node: Any, kvorum: Run) -> None:
    """It's an error if the server doesn't return an expiration time."""
    ran = kvorum("kv", "put", "k", "v", "--ttl", "30s")
    assert (ran.code, "does not support TTLs" in ran.err) == (9, True)
    assert b"never\n\nv" in kvorum("kv", "get", "k", "--detailed").out
    node.extra["X_Kvorum_Expires"] = "2030-01-15T03:04:05.678Z"
    assert "; expires at 2030-01-1" in kvorum("kv", "put", "--ttl", "30s", "k", "v").err
    assert node.requests[-1] == ("PUT", "/v1/kv/k?ttl=30s")
    assert b"2030-01-1" in kvorum("kv", "get", "k", "--detailed").out
    document = json.loads(kvorum("kv", "get", "k", "-o", "json").out)
    assert document["expires"] == "2030-01-15T03:04:05.678+00:00"


def test_put_and_delete_send_the_idempotency_key(node: Any, kvorum: Run) -> None:
    """An invalid idempotency key is rejected before anything is sent."""
    assert kvorum("kv", "put", "k", "1", "--idempotency-key", "one").code == 0
    assert kvorum("kv", "delete", "k", "--idempotency-key", "two").code == 0
    node.store("t/1", b"")
    assert (
        kvorum("kv", "delete", "t/", "--recurse", "--yes", "--idempotency-key", "three").code == 0
    )
    assert [
        headers["Idempotency-Key"] for headers in node.headers if "Idempotency-Key" in headers
    ] == ["one", "two", "three"]
    sent = len(node.requests)
    ran = kvorum("kv", "put", "k", "2", "--idempotency-key", "")
    assert (ran.code, "not a valid Idempotency-Key" in ran.err, len(node.requests)) == (
        1,
        True,
        sent,
    )


@pytest.mark.usefixtures("kvorum")  # restores the signal handler
@pytest.mark.parametrize("value", ["$PATH", "~/data", "*"])
def test_put_does_not_expand_its_value_on_windows(
    node: Any, monkeypatch: pytest.MonkeyPatch, value: str
) -> None:
    """Only Click is told that this is Windows, and it only expands ``sys.argv``."""
    monkeypatch.setattr("click.core.os", SimpleNamespace(**vars(os) | {"name": "nt"}))
    monkeypatch.setattr(sys, "argv", ["kvorum", "kv", "put", "k", value])
    assert run() == 0
    assert node.data[b"k"].value == value.encode()


@pytest.mark.parametrize("source", ["argument", "file", "standard input"])
def test_put_reads_the_value_from_argument_file_or_stdin(
    node: Any, kvorum: Run, source: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "value").write_bytes(b"line\n")
    monkeypatch.setattr(sys, "stdin", Input(b"line\n"))
    argument = {"argument": "line\n", "file": f"@{tmp_path / 'value'}", "standard input": "-"}[
        source
    ]
    ran = kvorum("kv", "put", "k", argument, "--flags", "42")
    assert ran.code == 0
    assert node.data[b"k"][:2] == (b"line\n", 42)


def test_failed_cas_has_its_own_exit_code(node: Any, kvorum: Run) -> None:
    """The command exits with 8 and changes nothing."""
    assert kvorum("kv", "put", "k", "1", "--cas", "0").code == 0
    ran = kvorum("kv", "put", "k", "2", "--cas", "0")
    assert (ran.code, node.data[b"k"].value) == (8, b"1")
    assert "the key exists" in ran.err
    assert kvorum("kv", "delete", "k", "--cas", "3").code == 8
    assert kvorum("kv", "delete", "k", "--cas", str(node.data[b"k"].modify_index)).code == 0
    assert not node.data


def test_an_unknown_outcome_has_its_own_exit_code(node: Any, kvorum: Run) -> None:
    """An unknown outcome exits with 9 and a rejection with 1. Both print the node's error."""
    node.fail(500, "no answer within 7 s", "unknown", times=1)
    ran = kvorum("kv", "put", "k", "v")
    assert (ran.code, "no answer within 7 s" in ran.err) == (9, True)
    node.fail(500, "No cluster leader", "rejected", times=1)
    assert kvorum("kv", "put", "k", "v").code == 1


def test_delete_recurse_prints_the_count(node: Any, kvorum: Run) -> None:
    """The number of keys goes to standard output; keys outside the prefix stay."""
    for key in ("app/a", "app/b", "other"):
        node.store(key, b"")
    ran = kvorum("kv", "delete", "app/", "--recurse", "--yes")
    assert (ran.code, ran.out, list(node.data)) == (0, b"2\n", [b"other"])
    assert kvorum("kv", "delete", "app/", "--recurse", "--yes").out == b"0\n"


def test_recursive_delete_asks_first_and_names_sibling_keys_with_the_same_prefix(
    node: Any, kvorum: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing is deleted if the user declines or there's no terminal to prompt on."""
    node.store("foo/a", b"")
    node.store("food", b"")
    monkeypatch.setattr(sys, "stdin", Input(b""))
    ran = kvorum("kv", "delete", "foo", "--recurse")
    assert (ran.code, "--yes" in ran.err, len(node.data)) == (2, True, 2)
    monkeypatch.setattr(sys, "stdin", Input(b"n\n", terminal=True))
    ran = kvorum("kv", "delete", "foo", "--recurse")
    assert (ran.code, len(node.data)) == (130, 2)
    assert "1 of them are not under foo/: food" in ran.err
    monkeypatch.setattr(sys, "stdin", Input(b"y\n", terminal=True))
    assert kvorum("kv", "delete", "foo", "--recurse").code == 0
    assert not node.data


def test_list_masks_secrets_and_summarizes_long_values(node: Any, kvorum: Run) -> None:
    node.documents["/v1/ui/context"] = {"secret_keys": [["salt"]]}
    cases = {
        "binary": (b"\xff", "(binary, 1 byte)"),
        "db": (b"postgres://app:hunter2@db", "(hidden)"),
        "empty": (b"", '""'),
        "escape": (b"\x1b[2J", r'"\x1b[2J"'),
        "long": (b"x" * 100, "(100 bytes)"),
        "password": (b"hunter2", "(hidden)"),
        "salt": (b"hunter2", "(hidden)"),
    }
    for key, (value, _) in cases.items():
        node.store(key, value)
    rows = kvorum("kv", "list").out.decode().splitlines()[1:]
    assert [row.split(maxsplit=1)[1] for row in rows] == [shown for _, shown in cases.values()]
    assert kvorum("kv", "list", "--show-secrets").out.count(b"hunter2") == 3


def test_list_prints_key_names_a_table_or_json(node: Any, kvorum: Run) -> None:
    """Control characters are escaped."""
    node.store("a/x", b"12345", flags=7)
    node.store("a/\x1b[31m", b"")
    assert kvorum("kv", "list", "a/", "--keys").out == b"a/\\x1b[31m\na/x\n"
    table = kvorum("kv", "list").out.decode().splitlines()
    assert table[0].split() == ["KEY", "VALUE"]
    assert table[2].split() == ["a/x", "12345"]
    rows = json.loads(kvorum("kv", "list", "a/x", "-o", "json").out)
    assert [(row["key"], row["value"], row["flags"]) for row in rows] == [("a/x", "MTIzNDU=", 7)]
    assert json.loads(kvorum("kv", "list", "--keys", "-o", "json").out) == ["a/\x1b[31m", "a/x"]
    assert "no keys" in kvorum("kv", "list", "zzz").err


@pytest.mark.parametrize(
    "arguments",
    [
        ("kv", "get"),
        ("kv", "get", ""),
        ("kv", "put", "k"),
        ("kv", "put", "k", "--cas", "0", "v"),
        ("kv", "put", "k", "v", "--token"),
        ("kv", "put", "k", "v", "--cas", "-1"),
        ("kv", "put", "k", "v", "--flags", str(2**64)),
        ("kv", "put", "k", "@/nonexistent/file"),
        ("kv", "delete", "", "--recurse", "--yes"),
        ("kv", "delete", "k", "--recurse", "--cas", "1"),
        ("kv", "fetch", "k"),
        ("kv", "get", "k", "--http-addr", "h:99999"),
        ("kv", "export", "--format", "dir"),
        ("nonsense",),
        ("--nonsense",),
    ],
)
def test_bad_usage_is_exit_code_2_and_sends_nothing(
    node: Any, kvorum: Run, arguments: tuple[str, ...]
) -> None:
    """The error has no traceback."""
    ran = kvorum(*arguments)
    assert ran.code == 2
    assert ran.err
    assert "Traceback" not in ran.err
    assert node.requests == []


def test_the_error_for_an_unreachable_node_names_its_address(
    node: Any, kvorum: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVORUM_HTTP_ADDR", CLOSED_ADDRESS)
    for arguments in (
        ("kv", "get", "k"),
        ("kv", "put", "k", "v"),
        ("kv", "list"),
        ("kv", "export"),
        ("status",),
    ):
        ran = kvorum(*arguments)
        assert ran.code == 1, arguments
        assert f"http://{CLOSED_ADDRESS} can't be reached: Connection refused" in ran.err
    assert kvorum("kv", "put", "k", "v", "--addr", node.address).code == 0


@pytest.mark.parametrize("page", ["1", "2", "100"])
def test_scan_follows_the_pages(node: Any, kvorum: Run, page: str) -> None:
    """Keys stay in order across pages, and the JSON output is a single array."""
    for key in ("a/1", "a/ü&?", "a/2", "b"):
        node.store(key, key.encode())
    ran = kvorum("kv", "scan", "a/", "--page", page, "-o", "json")
    assert [entry["key"] for entry in json.loads(ran.out)] == ["a/1", "a/2", "a/ü&?"]
    table = kvorum("kv", "scan", "a/", "--page", page, "--available").out.decode().splitlines()
    assert [line.split()[0] for line in table] == ["KEY", "a/1", "a/2", "a/ü&?"]
    assert "consistency=available" in node.requests[-1][1]


def test_scan_ends_at_its_limit(node: Any, kvorum: Run) -> None:
    """--limit applies across pages, and the command prints the next key to pass to --start."""
    for number in range(5):
        node.store(f"k{number}", b"v")
    ran = kvorum("kv", "scan", "--limit", "3", "--page", "2", "-o", "json")
    assert ([entry["key"] for entry in json.loads(ran.out)], ran.err) == (
        ["k0", "k1", "k2"],
        "more keys remain; continue with --start k3\n",
    )
    ran = kvorum("kv", "scan", "--start", "k3", "-o", "json")
    assert ([entry["key"] for entry in json.loads(ran.out)], ran.err) == (["k3", "k4"], "")
    assert kvorum("kv", "scan", "--limit", "0", "-o", "json").out == b"[]\n"
    assert kvorum("kv", "scan", "none").err == "no keys\n"


@pytest.mark.parametrize("value", ["-Xmx512m", "-h", "--help", "--version", "--cas", "--", "-1"])
def test_put_accepts_a_value_that_looks_like_an_option(node: Any, kvorum: Run, value: str) -> None:
    """A value can look like an option. Real options work before the key and after the value."""
    assert kvorum("kv", "put", "a", value).code == 0
    assert kvorum("kv", "put", "--flags", "1", "b", value, "--cas=0").code == 0
    assert kvorum("kv", "put", "--", "-c", value, "--flags", "2").code == 0
    assert {key: entry[:2] for key, entry in node.data.items()} == {
        key: (value.encode(), flags) for flags, key in enumerate([b"a", b"b", b"-c"])
    }


def test_put_with_the_literal_option_stores_a_dash_or_a_leading_at_sign_as_text(
    node: Any, kvorum: Run
) -> None:
    """The form ``KEY -- VALUE`` works too."""
    kvorum("kv", "put", "a", "@daily", "--literal")
    kvorum("kv", "put", "b", "-", "--literal")
    kvorum("kv", "put", "c", "--", "-h")
    assert [entry.value for entry in node.data.values()] == [b"@daily", b"-", b"-h"]


def test_delete_reports_a_missing_key(node: Any, kvorum: Run) -> None:
    for key in ("app/a", "app/b", "apple"):
        node.store(key, b"")
    assert kvorum("kv", "delete", "app") == (
        1,
        b"",
        "no such key: app; 2 keys under it, use --recurse\n",
    )
    assert kvorum("kv", "delete", "other") == (0, b"", "no such key: other\n")
    assert len(node.data) == 3


def test_get_asks_for_the_cache_only_with_cached(node: Any, kvorum: Any) -> None:
    """The hint for a missing key still works, although listings have no cached mode."""
    node.store("app/a", b"1")
    assert kvorum("kv", "get", "app/a", "--cached").out == b"1"
    assert kvorum("kv", "get", "app/a").out == b"1"
    assert node.requests == [("GET", "/v1/kv/app/a?cached"), ("GET", "/v1/kv/app/a")]
    assert "1 key under it" in kvorum("kv", "get", "app", "--cached").err


@pytest.mark.parametrize("other", ["users/0", "users/124"])
def test_delete_only_reads_the_values_of_a_real_list(node: Any, kvorum: Run, other: str) -> None:
    """Deleting one of many numbered keys must not download the rest."""
    node.store("users/123", b"a")
    node.store(other, b"b")
    assert kvorum("kv", "delete", "users/123").err == "deleted: users/123\n"
    assert not any("recurse" in target for _method, target in node.requests)


@pytest.mark.parametrize("error", [PermissionDenied("denied"), ClientError("no leader")])
def test_delete_succeeds_if_the_list_cannot_be_read(
    node: Any, kvorum: Run, monkeypatch: pytest.MonkeyPatch, error: ClientError
) -> None:
    node.store("hosts/0", b"a")
    node.store("hosts/1", b"b")
    monkeypatch.setattr(Client, "keys", Mock(side_effect=error))
    assert kvorum("kv", "delete", "hosts/0").code == 0
    assert list(node.data) == [b"hosts/1"]
