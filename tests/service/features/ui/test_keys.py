"""The key tree, search, and lock list, checked against a naive filter over all keys."""

import itertools
import json
from collections.abc import Iterable
from typing import Any
from urllib.parse import quote, unquote_to_bytes

import pytest

from service.domain import codec, commands
from service.domain.acl.authorizer import ALLOW_ALL
from service.domain.keys import truncate_at_separator
from service.features.ui import rows as browsing

KEYS = sorted(
    bytes(key) for size in (1, 2, 3) for key in itertools.product(b"\0/aB\xff", repeat=size)
)
RULES = """
    key_prefix "a/" { policy = "read" }  key "a/B" { policy = "deny" }
    key "B/a" { policy = "write" }  key_prefix "aB" { policy = "read" }
"""
READABLE = [key for key in KEYS if (key[:2] in (b"a/", b"aB") and key != b"a/B") or key == b"B/a"]


def store(worker: Any, keys: Iterable[bytes], value: bytes = b"v") -> None:
    """Set keys, including ones that can't be expressed as a URL path."""
    machine = worker.agent.machine
    puts = (codec.stamp(codec.encode(commands.KvPut(key=key, value=value)), 1) for key in keys)
    machine.apply([(index, 1, put) for index, put in enumerate(puts, machine.applied_index + 1)])


def pages(acl: Any, uri: str, token: str | None) -> list[dict[str, Any]]:
    """All pages of a listing."""
    found = [json.loads(acl.get(uri, token)[1])]
    while found[-1]["next"] is not None:
        assert len(found) <= len(KEYS)
        found.append(json.loads(acl.get(f"{uri}&start={found[-1]['next']}", token)[1]))
    return found


def names(found: list[dict[str, Any]]) -> list[bytes]:
    """Return the exact key names from the given pages."""
    return [unquote_to_bytes(entry["path"]) for page in found for entry in page["entries"]]


@pytest.mark.gate
def test_the_tree_shows_what_the_token_may_read(acl: Any) -> None:
    """Hidden keys are neither listed nor counted, and each folder appears once."""
    store(acl.worker, KEYS)
    for token, visible in ((None, KEYS), (acl.token(RULES)["SecretID"], READABLE), ("", [])):
        for prefix in (b"", b"a", b"a/", b"/", b"B/", b"\xff", b"none/"):
            below = [key for key in visible if key.startswith(prefix)]
            found = pages(acl, f"/v1/ui/tree?limit=7&prefix={quote(prefix)}", token)
            assert names(found) == sorted(
                {truncate_at_separator(key, prefix, b"/") for key in below}
            )
            counts = [entry.get("count", 1) for page in found for entry in page["entries"]]
            assert sum(counts) == found[0]["count"] == len(below)
            assert found[0]["filtered"] == (token is not None)


@pytest.mark.gate
def test_key_search_finds_all_readable_matches_with_limited_work_per_page(
    acl: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each request examines few names, and ``next`` never reveals a hidden key."""
    monkeypatch.setattr(browsing, "SEARCHED_KEYS_MAX", 5)
    store(acl.worker, KEYS)
    for token, visible in ((None, KEYS), (acl.token(RULES)["SecretID"], READABLE)):
        for part in (b"b", b"A/", b"\0b", b"\xff", b"%"):
            found = pages(acl, f"/v1/ui/search?limit=3&q={quote(part)}", token)
            assert names(found) == [key for key in visible if part.lower() in key.lower()]
            assert len(found) >= len(visible) / 5
            assert {unquote_to_bytes(page["next"]) for page in found[:-1]} <= set(visible)


def test_value_search_finds_only_readable_values_with_limited_work_per_page(
    acl: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each request examines few bytes, and ``next`` never reveals a hidden key."""
    monkeypatch.setattr(browsing, "SEARCHED_BYTES_MAX", 500)
    store(acl.worker, KEYS, b"a Needle")
    found = pages(acl, "/v1/ui/search?values&q=needle", acl.token(RULES)["SecretID"])
    assert names(found) == READABLE
    assert len(found) >= len(READABLE) / 5
    assert {unquote_to_bytes(page["next"]) for page in found[:-1]} <= set(READABLE)


def test_page_cost_does_not_grow_with_the_folder(worker: Any) -> None:
    """SQLite executes the same number of steps for a page after a folder has grown."""

    def steps(connection: Any) -> int:
        executed: list[int] = []
        browsing.folder(connection, ALLOW_ALL, b"", b"", 100)  # prepares the statements
        connection.set_progress_handler(lambda: executed.append(1), 1)
        browsing.folder(connection, ALLOW_ALL, b"", b"", 100)
        connection.set_progress_handler(None, 0)
        return len(executed)

    store(worker, (b"a/%d" % number for number in range(1_100)))
    before = worker.reader.tables(steps)[0]
    store(worker, (b"a/more%d" % number for number in range(1_000)))
    assert worker.reader.tables(steps)[0] == before
    (entry,) = json.loads(worker.call("GET", "/v1/ui/tree").body)["entries"]
    assert (entry["count"], entry["more"]) == (1_000, True)


def test_value_previews_work_without_a_leader(worker: Any) -> None:
    """A preview is text or null. Without a leader, the page says that it may be outdated."""
    for number, value in enumerate((b"", b"\0", b"\xc3", ("x" + "é" * 99).encode())):
        worker.call("PUT", f"/v1/kv/{number}?flags={2**64 - 1}", value)
    worker.agent.failing = "no-leader"
    page = json.loads(worker.call("GET", "/v1/ui/tree").body)
    assert page["stale"]
    assert [entry["preview"] for entry in page["entries"]] == ["", None, None, "x" + "é" * 59]
    assert page["entries"][0]["flags"] == str(2**64 - 1)


def test_only_readable_locked_keys_are_listed(acl: Any) -> None:
    session = json.loads(acl.put("/v1/session/create", {"Checks": []})[1])["ID"]
    acl.put("/v1/kv/a/free")
    for key in ("a/1", "a/B", "a/x", "z"):
        assert acl.put(f"/v1/kv/{key}?acquire={session}") == (200, "true")
    found = pages(acl, "/v1/ui/locks?limit=1", acl.token(RULES)["SecretID"])
    assert names(found) == [b"a/1", b"a/x"]
    assert found[0]["entries"][0]["session"] == session


def test_invalid_parameters_are_refused(worker: Any) -> None:
    """The error names the value and the limit."""
    for uri, detail in (
        ("ui/tree?limit=0", "limit is '0'; expected a number from 1 to 500"),
        ("ui/search", "q has 0 bytes; expected 1 to 256"),
        ("cluster/preview?action=add&voter=2", "voter is '2'; expected one of true, false"),
    ):
        reply = worker.call("GET", f"/v1/{uri}")
        assert (reply.status, json.loads(reply.body)["detail"]) == (400, detail)


def test_value_search_skips_secrets_but_not_booleans(worker: Any) -> None:
    store(worker, [b"allow_password_login"], b"true")
    store(worker, [b"password"], b"true1")
    found = json.loads(worker.call("GET", "/v1/ui/search?values&q=true").body)
    assert names([found]) == [b"allow_password_login"]
