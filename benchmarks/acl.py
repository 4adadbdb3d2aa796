"""ACL setup for benchmark clusters, which deny access by default."""

from functools import partial
from http import HTTPStatus
from types import MappingProxyType

import requests

from tests.support.polling import wait_until

TOKEN = "3b1f0c52-8f0e-4d6b-9b57-6f2f7a1e9d24"
"""The management token. It's safe to hard-code because the clusters are local and temporary."""
HEADERS = MappingProxyType({"X-Consul-Token": TOKEN})
SETTINGS = MappingProxyType(
    {
        "KVORUM_ACL_ENABLED": "true",
        "KVORUM_ACL_DEFAULT_POLICY": "deny",
        "KVORUM_ACL_INITIAL_MANAGEMENT": TOKEN,
    }
)
TEAMS = MappingProxyType({b"t%02d-" % team: f"{TOKEN[:-4]}{team:04}" for team in range(20)})
"""Maps each team's key prefix within :data:`FOLDERS` to its token."""
FOLDERS = ("bench/", "checked/")


def token_for(name: bytes) -> str:
    """Return the token of the team that owns a key, falling back to :data:`TOKEN`."""
    return TEAMS.get(name.rpartition(b"/")[2][:4], TOKEN)


def create_teams(url: str) -> None:
    """Create a token for each team that only grants access to its own keys.

    :raises OSError: if a request fails.
    """
    put = partial(requests.put, headers=HEADERS, timeout=30)
    for start, secret in TEAMS.items():
        name = start.decode()
        rules = [f'key_prefix "{folder}{name}" {{ policy = "write" }}' for folder in FOLDERS]
        policy = {"Name": name, "Rules": "\n".join(rules)}
        put(f"{url}/v1/acl/policy", json=policy).raise_for_status()
        token = {"AccessorID": f"a{secret[1:]}", "SecretID": secret, "Policies": [{"Name": name}]}
        put(f"{url}/v1/acl/token", json=token).raise_for_status()


def wait_until_enforced(url: str) -> None:
    """Wait until a node accepts the token and denies anonymous reads.

    :raises AssertionError: if that takes more than a minute.
    """
    read = partial(requests.get, f"{url}/v1/kv/missing", timeout=5)
    wait_until(
        lambda: (
            read().status_code == HTTPStatus.FORBIDDEN
            and read(headers=HEADERS).status_code == HTTPStatus.NOT_FOUND
        ),
        f"{url} enforces its ACLs",
    )
