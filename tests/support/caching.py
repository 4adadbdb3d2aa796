"""What the tests of the cache share."""

from typing import Any

import pytest

from service.features.redis_cache.entries import Link, space_of
from service.store.rows import internal_values

SECRET = b"known to the nodes only"
SPACE = space_of("c1", SECRET)


def share_secret(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the state contain the secret."""
    monkeypatch.setattr(internal_values, "find_cache_secret", lambda _: SECRET)


def fill_by_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let every write create an entry, as if a client had read the key through the cache before."""
    put = Link.put_command

    def put_command(link: Link, *given: Any, **_named: Any) -> Any:
        return put(link, *given)

    monkeypatch.setattr(Link, "put_command", put_command)
