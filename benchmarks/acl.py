"""Access control for the clusters of a benchmark: the default policy is `deny`."""

from functools import partial
from http import HTTPStatus
from types import MappingProxyType

import requests

from tests.support.cluster import wait_until

TOKEN = "3b1f0c52-8f0e-4d6b-9b57-6f2f7a1e9d24"
"""Has all permissions. It is no secret: the clusters listen on 127.0.0.1 and end with the run."""
HEADERS = MappingProxyType({"X-Consul-Token": TOKEN})
SETTINGS = MappingProxyType(
    {
        "KVORUM_ACL_ENABLED": "true",
        "KVORUM_ACL_DEFAULT_POLICY": "deny",
        "KVORUM_ACL_INITIAL_MANAGEMENT": TOKEN,
    }
)


def wait_until_enforced(url: str) -> None:
    """Wait until a node of kvorum or Consul accepts the token and refuses a read without it.

    :raises AssertionError: when this takes more than a minute.
    """
    read = partial(requests.get, f"{url}/v1/kv/missing", timeout=5)
    wait_until(
        lambda: (
            read().status_code == HTTPStatus.FORBIDDEN
            and read(headers=HEADERS).status_code == HTTPStatus.NOT_FOUND
        ),
        f"{url} enforces its ACLs",
    )
