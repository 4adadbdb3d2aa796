"""Carries TTLs from ``kvorum kv export`` to ``kvorum kv import`` and ``kvorum apply``."""

import time
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from typing import Any
from urllib.parse import unquote, urlencode

from kvorum import Client, ClientError, Entry
from kvorum.cli.console import print_message, printable
from kvorum.formats.errors import ImportInvalid
from kvorum.formats.key_comments import Deadlines
from kvorum.formats.sources import Record
from kvorum.operations.base import read_mode
from kvorum.paths import key_bytes
from kvorum.text import format_names


def read_deadlines(client: Client, prefix: str, consistency: str) -> Deadlines | None:
    """Return the stored keys' expiration times, or None on Consul or an earlier release."""
    query = urlencode({"prefix": key_bytes(prefix), **read_mode(consistency)})
    if (found := _get_if_supported(client, f"/v1/expirations?{query}")) is None:
        return None
    return {
        unquote(key, errors="surrogateescape"): datetime.fromtimestamp(at_ms / 1000, UTC)
        for key, at_ms in found.items()
    }


def is_kvorum(client: Client) -> bool:
    """Return whether the server is kvorum rather than Consul, whose keys have no TTLs."""
    return _get_if_supported(client, "/v1/openapi.json") is not None


def _get_if_supported(client: Client, path: str) -> Any:
    try:
        return client.call("GET", path)
    except ClientError as error:
        if error.status != 404:
            raise
        return None


def with_each_deadline(
    client: Client, entries: Iterable[Entry], consistency: str
) -> Iterator[Entry]:
    """Add expiration times by reading each key, since release 4.0 can't list them."""
    unknown = []
    for entry in entries:
        now = client.get(entry.key, consistency)
        if now is None or (now.modify_index != entry.modify_index and not now.expires):
            unknown.append(entry.key)
        yield entry._replace(expires=now.expires) if now else entry
    if unknown:
        print_message(
            printable(
                f"warning: {format_names(unknown)} changed during the export, which may lack"
                " a TTL as a result; export again, or upgrade the servers"
            )
        )


def with_deadlines(
    client: Client, entries: Iterable[Entry], before: Deadlines, after: Deadlines, consistency: str
) -> Iterator[Entry]:
    """Add expiration times to a listing, which has none.

    Keys come and go, so this takes the times from both before and after the listing started.
    """
    for entry in entries:
        expires = after.get(entry.key)
        if not expires and entry.key in before:
            now = client.get(entry.key, consistency)
            is_current = now and now.modify_index == entry.modify_index
            expires = now.expires if now and is_current else before[entry.key]
        yield entry._replace(expires=expires) if expires else entry


def skip_expired(records: Sequence[Record]) -> list[Record]:
    """Leave out the expired keys. Don't prune them either, since they may have been renewed."""
    now = datetime.fromtimestamp(time.time(), UTC)
    if expired := {record.key for record in records if record.expires and record.expires <= now}:
        print_message(
            printable(
                f"note: skipping {format_names(expired)}, whose TTL has run out; to write such a"
                ' key permanently, delete its "expires" comment or field from the file'
            )
        )
    return [record for record in records if record.key not in expired]


def require_ttl_support(client: Client, records: Sequence[Record]) -> None:
    """Refuse to import keys with a TTL into Consul, which would make them permanent."""
    if (expiring := [it.key for it in records if it.expires]) and not is_kvorum(client):
        raise ImportInvalid(
            f"nothing was imported, because {client.url} doesn't support TTLs, and would make"
            f" {format_names(expiring)} permanent; remove these keys from the file, or delete their"
            ' "expires" comments or fields'
        )


def keys_to_leave(client: Client, records: Sequence[Record], *, force: bool) -> set[str]:
    """Return the keys that ``kvorum apply`` must neither write nor delete, as it can't set a TTL.

    :raises ImportInvalid: if a key with a TTL would have to be written.
    """
    expiring = [record for record in records if record.expires]
    changed = {record.key for record in skip_expired(expiring) if not _is_stored(client, record)}
    if changed:
        problem = f"{format_names(changed)} would lose the TTL that the export recorded"
        if not force:
            raise ImportInvalid(
                f"nothing was changed, because {problem}; to keep the stored value, remove the key"
                " from the file, with any section that it leaves empty, and don't use --prune. To"
                " write the file's value, use kvorum kv import, or add --force to make it permanent"
            )
        print_message(printable(f"warning: {problem}"))
    return {record.key for record in expiring} - changed


def _is_stored(client: Client, record: Record) -> bool:
    entry = client.get(record.key)
    return entry is not None and (entry.value, entry.flags) == (record.read(), record.flags)
