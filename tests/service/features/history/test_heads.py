"""``/v1/heads``, checked against a naive filter over all keys."""

import json
from typing import Any
from urllib.parse import quote

import pytest

from service.domain import codec, commands
from service.domain.keys import truncate_at_separator
from service.features.history.routes import heads
from tests.service.features.ui.test_keys import KEYS, READABLE, RULES, pages, store


def listed(acl: Any, query: str, token: str | None) -> list[bytes]:
    """Return the key names from every page."""
    found = pages(acl, f"/v1/heads?exact-keys&limit=7&{query}", token)
    return [
        difference["Key"].encode(errors="surrogateescape")
        for page in found
        for difference in page["Keys"]
    ]


@pytest.mark.gate
def test_paged_history_listing_shows_each_readable_key_once(
    acl: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each page only scans a few keys."""
    monkeypatch.setattr(heads, "SCANNED_KEYS_MAX", 9)
    store(acl.worker, KEYS)
    deleted = KEYS[::3]
    for key in deleted:
        acl.worker.agent.apply(codec.stamp(codec.encode(commands.KvDelete(key=key)), 1))
    for token, visible in ((None, KEYS), (acl.token(RULES)["SecretID"], READABLE), ("", [])):
        for prefix in (b"", b"a", b"a/", b"\xff"):
            for query, is_deleted in (("", False), ("&deleted", True)):
                keys = [key for key in visible if (key in deleted) == is_deleted]
                names = {
                    truncate_at_separator(key, prefix, b"/")
                    for key in keys
                    if key.startswith(prefix)
                }
                assert listed(acl, f"prefix={quote(prefix)}{query}", token) == sorted(names)
        matches = [key for key in visible if key in deleted and b"b" in key.lower()]
        assert listed(acl, "q=b", token) == matches
    assert len(pages(acl, "/v1/heads?q=nothing", None)) > len(KEYS) // 10


def test_retention_rules_of_hidden_keys_are_not_revealed(acl: Any) -> None:
    """A rule for keys that the token may not read has no effect on the response."""
    assert acl.put("/v1/retention", {"Values": [{"Prefix": "vault/", "Keep": False}]})[0] == 200
    limited = acl.token(RULES)["SecretID"]
    for prefix, expected in {"": "some", "a/": "all", "vault/x": "none"}.items():
        for token, kept in ((None, expected), (limited, "all")):
            assert json.loads(acl.get(f"/v1/heads?prefix={prefix}", token)[1])["KeptValues"] == kept


def test_default_retention_rule_is_hidden_from_a_client_that_can_read_no_keys(acl: Any) -> None:
    """The rule for the empty prefix is no exception."""
    before = acl.get("/v1/heads", token="")
    assert acl.put("/v1/retention", {"Values": [{"Prefix": "", "Keep": False}]})[0] == 200
    assert acl.get("/v1/heads", token="") == before
    assert json.loads(acl.get("/v1/heads", acl.token(RULES)["SecretID"])[1])["KeptValues"] == "none"
