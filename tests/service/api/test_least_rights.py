"""What a client can learn, and what it can make a node do, depends on its token."""

import json
from typing import Any

import pytest

FILTERED = "X-Consul-Results-Filtered-By-ACLs"
APP = 'key_prefix "app/" { policy = "write" } key_prefix "app/hidden/" { policy = "deny" }'


def store(acl: Any, *keys: str) -> None:
    """Write keys with the management token."""
    for key in keys:
        assert acl.put(f"/v1/kv/{key}", b"v") == (200, "true")


@pytest.mark.parametrize("uri", ["/v1/kv/{}?recurse", "/v1/kv/{}?keys", "/v1/scan?prefix={}"])
def test_a_listing_says_whether_the_rules_cover_its_prefix(acl: Any, uri: str) -> None:
    """The header depends on the rules alone, so it does not show that hidden keys exist."""
    secret = acl.token(APP)["SecretID"]

    def marked(token: str) -> list[str]:
        prefixes = ["", "app/", "app/open/", "other/"]
        replies = {one: acl.call("GET", uri.format(one), token=token) for one in prefixes}
        return [one for one, reply in replies.items() if reply.headers.get(FILTERED) == "true"]

    for keys in (["app/open/a"], ["app/hidden/a", "other/a"]):
        store(acl, *keys)
        assert marked(secret) == ["", "app/", "other/"]
        assert marked("") == ["", "app/", "app/open/", "other/"]
        assert marked(acl.secret) == []


@pytest.mark.parametrize("kind", ["keys", "recurse"])
def test_the_index_of_a_listing_ignores_hidden_keys(acl: Any, kind: str) -> None:
    """A prefix with hidden keys or hidden tombstones looks like an empty prefix."""
    secret = acl.token(APP)["SecretID"]
    store(acl, "app/a")
    written = acl.call("GET", "/v1/kv/app/a").headers["X-Consul-Index"]
    store(acl, "app/hidden/a", "secret/a", "gone/a", "app/hidden/gone")
    for key in ("gone/a", "app/hidden/gone"):
        acl.call("DELETE", f"/v1/kv/{key}")
    store(acl, "last")
    for token in (secret, ""):
        replies = [
            acl.call("GET", f"/v1/kv/{prefix}?{kind}", token=token)
            for prefix in ("nothing", "secret", "gone", "app/hidden/")
        ]
        assert replies == [replies[0]] * 4
    assert acl.call("GET", f"/v1/kv/app/?{kind}", token=secret).headers["X-Consul-Index"] == written


def test_a_folder_appears_once_although_hidden_keys_divide_it(acl: Any) -> None:
    """The names of several ranges are folded together, and hidden folders are missing."""
    secret = acl.token(APP)["SecretID"]
    store(acl, "app/a", "app/hidden/a", "app/z/a", "other/a")
    assert json.loads(acl.get("/v1/kv/?keys&separator=/", secret)[1]) == ["app/"]
    assert json.loads(acl.get("/v1/kv/app/?keys&separator=/", secret)[1]) == ["app/a", "app/z/"]
