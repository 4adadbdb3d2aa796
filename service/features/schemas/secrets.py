"""Lists the secret keys that the CLI and the web UI should mask for a token."""

from functools import lru_cache
from sqlite3 import Connection

from kvorum.formats.schema_secrets import secret_patterns
from kvorum.formats.secrets import KeyPattern
from service.domain.acl.authorizer import Authorizer
from service.domain.acl.rules import READ
from service.features.schemas import rows

_cached_patterns = lru_cache(maxsize=rows.SCHEMAS_MAX)(secret_patterns)


def secret_keys(authorizer: Authorizer, connection: Connection) -> list[KeyPattern]:
    """Return every schema's secret key patterns, omitting names the token can't read."""
    result: list[KeyPattern] = []
    for prefix in filter(authorizer.ranges, rows.checks(connection).prefixes):
        binding = rows.find(connection, prefix)
        if not binding or not (b'"writeOnly"' in binding.schema or b'"password"' in binding.schema):
            continue
        folder = prefix.decode(errors="replace").split("/")[:-1]
        patterns = [(*folder, *pattern) for pattern in _cached_patterns(binding.schema)]
        if not authorizer.allows_all(READ, prefix):
            patterns = [_readable_prefix(authorizer, pattern) for pattern in patterns]
        result += filter(None, patterns)
    return result


def _readable_prefix(authorizer: Authorizer, pattern: KeyPattern) -> KeyPattern:
    """Truncate a pattern for a token that can't read the schema itself.

    Return an empty pattern if the token can't read any matching key.
    """
    # Keep the path segments before the first wildcard (None).
    names = [str(name) for name in pattern[: (*pattern, None).index(None)]]
    if authorizer.ranges("/".join([*names, ""]).encode()):
        return tuple(names)
    while names and not authorizer.allows(READ, "key", "/".join(names).encode()):
        names.pop()  # a parent key may hold the secret inside a document
    return tuple(names)
