"""The Redis permissions that the guide lists are enough."""

import re
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from service.features.redis_cache.entries import Entries

PAGE = Path(__file__).parents[4] / "docs/operations/cache.md"


@pytest.mark.gate
def test_a_user_with_the_documented_permissions_can_use_the_cache(redis_server: Any) -> None:
    (sentence,) = re.findall(r"Nodes need permission to run .*?\. ", PAGE.read_text())
    commands = [f"+{name.replace(' ', '|')}" for name in re.findall("`([A-Z ]+)`", sentence)]
    redis_server.client.execute_command("ACL SETUSER", "node", "on", ">pw", "~kvorum:*", *commands)
    url = f"redis://node:pw@127.0.0.1:{redis_server.port}/3?client_name=n1"
    with closing(Entries(url, "cluster")) as entries:
        entries.store(b"a", None, 7, 60)
        assert entries.confirmed_ms(b"a", None) == 7
        entries.remove_all()
        assert entries.confirmed_ms(b"a", None) is None
