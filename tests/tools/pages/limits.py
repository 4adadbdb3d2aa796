"""Generates the "Limits" section of the configuration reference from the code's constants."""

from typing import Any

from kvorum import paths
from kvorum.cli.changes.apply_inputs import FILE_LIMITS, REQUEST_BYTES_MAX
from kvorum.formats import env_file, layers, limits, values
from kvorum.locks import session
from kvorum.serving import parser
from service.api.http import attribution, params
from service.domain.commands import TTL_MS_MAX, TTL_MS_MIN
from service.features.history import rows, undo
from service.features.history.routes.undoing import SCOPED_TOKEN_KEYS_MAX
from service.settings import SETTINGS
from service.store.rows import txn_reads

_DAY_MS = 24 * 3_600_000


def section() -> str:
    """Render the section."""
    default: dict[str, Any] = {row.name: row.default for row in SETTINGS}
    imports = limits.IMPORT_LIMITS
    return f"""
## Limits

You can change these limits:

| Limit | Default | How to change it |
| --- | --- | --- |
| Value size | {_size(default["kv_value_bytes_max"])} | `kv_value_bytes_max` |
| Operations in a transaction | {default["txn_operations_max"]} | `txn_operations_max` |
| Transaction request | {_size(default["txn_bytes_max"])}, which holds just under \
{_size(default["txn_bytes_max"] * 3 // 4)} of values after base64 encoding | `txn_bytes_max` |
| One Raft log entry, which must hold all the keys that an `apply` changes \
| {_size(default["raft_proposal_bytes_max"])} | `raft_proposal_bytes_max` |
| Time that a request waits for a leader or a quorum \
| {default["raft_proposal_timeout_ms"] // 1000} seconds | `raft_proposal_timeout_ms` |
| Blocking queries and watch streams per web worker | {default["blocking_queries_max"]:,} \
| `blocking_queries_max` |
| Saved results of idempotent writes | {default["idempotency_entries"]:,} log entries and \
{_size(default["idempotency_bytes"])} | `idempotency_entries`, `idempotency_bytes` |
| History | {rows.DAYS_DEFAULT} days after a revision is replaced, and \
{_size(rows.BYTES_DEFAULT)} in total | [`kvorum retention`](cli.md#kvorum-retention) |

These limits are fixed:

| Limit | Value |
| --- | --- |
| A new key's name | {_size(paths.KEY_BYTES_MAX)} and {paths.KEY_SLASHES_MAX} slashes |
| Key TTL | {TTL_MS_MIN // 1000} second to {TTL_MS_MAX // _DAY_MS} days |
| Session TTL | {session.TTL_SECONDS_MIN} seconds to {session.TTL_SECONDS_MAX // 3600} hours |
| Lock delay | Up to {session.DELAY_SECONDS_MAX} seconds |
| A change's author and reason | {attribution.AUTHOR_BYTES_MAX} and \
{attribution.REASON_BYTES_MAX:,} bytes |
| Request line, including the encoded key and query | {_size(parser.TARGET_LINE_BYTES_MAX)}, \
with up to {params.PARAMETERS_MAX} query parameters |
| Request headers | {parser.FIELDS_MAX}, totaling {_size(parser.FIELDS_BYTES_MAX)} |
| A blocking query's wait | Up to {params.WAIT_SECONDS_MAX / 60:.0f} minutes |
| Data read by a transaction | {_size(txn_reads.RESPONSE_BYTES_MAX)}, or \
{_size(txn_reads.WRITE_RESPONSE_BYTES_MAX)} if it also writes |
| Keys in one revert or rollback | {_keys(SCOPED_TOKEN_KEYS_MAX)}, or {_keys(undo.KEYS_MAX)} \
if your token can write every key |
| Prefixes that an application can layer | {layers.PREFIXES_MAX} |
| A file with a schema or ACL rules | {_size(limits.DEFINITION_BYTES_MAX)} |

The CLI also limits the files that you import or apply:

| Input | `kv import` | `apply` |
| --- | --- | --- |
| File size | {_size(imports.file_bytes)}, or {_size(limits.STREAM_BYTES_MAX)} from a pipe \
| {_size(FILE_LIMITS.file_bytes)} |
| Keys | {imports.keys:,} | {_keys(FILE_LIMITS.keys)} |
| Nesting | {values.DEPTH_MAX} levels | {values.DEPTH_MAX} levels |
| Keys and values, with aliases and references expanded | {_size(limits.GROWTH_BYTES_MAX)} plus \
{limits.GROWTH_MAX} times the file size | About {_size(REQUEST_BYTES_MAX * 3 // 4)} |
| One `.env` value, with references expanded | {_size(env_file._EXPANDED_MAX)} \
| {_size(env_file._EXPANDED_MAX)} |

[Schemas](schema-api.md#limits) have their own limits, and tokens have
[quotas](../../SECURITY.md#shared-resource-limits) for sessions, rollouts, and large writes.
"""


def _size(size: int) -> str:
    for unit, factor in (("GiB", 2**30), ("MiB", 2**20), ("KiB", 2**10)):
        if size % factor == 0:
            return f"{size // factor} {unit}"
    return f"{size:,} bytes"


def _keys(count: int) -> str:
    return f"{count:,} with {count * undo.NAME_BYTES / 1e6:g} MB of names"
