"""Batched deletes for ``kvorum kv import --prune``.

Keys are deleted in transactions. If one fails for any reason, its keys are deleted individually, so
that each gets its own result. Every delete is conditional, which makes it safe to repeat.
"""

from collections.abc import Mapping, Sequence

from kvorum import Client, ClientError
from kvorum.cli.console import ConnectionOptions, print_message
from kvorum.cli.keys.bulk import BATCH_KEYS_MAX
from kvorum.cli.progress import progress
from kvorum.errors import REJECTED, UNKNOWN, KvorumError
from kvorum.operations import transactions
from kvorum.text import counted, format_names

_DELETED = "deleted"

Batch = Sequence[tuple[str, int]]
"""Keys with the modify indexes that they must still have."""


def delete_unchanged(
    nodes: ConnectionOptions, retry_seconds: float, indexes: Mapping[str, int]
) -> None:
    """Delete each key, provided that its modify index hasn't changed.

    :raises KvorumError: if any keys were modified. All the others are still deleted.
    :raises ClientError: if a request fails. The remaining keys are skipped.
    """
    changed = []
    pairs = list(indexes.items())
    with (
        nodes.writer(retry_seconds=0) as impatient,
        nodes.writer(retry_seconds=retry_seconds) as client,
        progress("deleting", len(pairs)) as advance,
    ):
        for start in range(0, len(pairs), BATCH_KEYS_MAX):
            batch = pairs[start : start + BATCH_KEYS_MAX]
            outcome = _delete_all(impatient, batch) if len(batch) > 1 else REJECTED
            for key, index in batch:
                try:
                    if outcome != _DELETED and not client.delete(key, cas=index):
                        changed.append(key)
                except ClientError as error:
                    print_message(f"the keys were imported, but pruning failed at {key!r}")
                    if outcome == UNKNOWN:
                        raise _with_unknown_batch(error, batch) from error
                    raise
                advance()
    if changed:
        raise KvorumError(
            "the import succeeded, but these keys weren't pruned because another client changed"
            f" them during the import: {format_names(changed)}"
        )


def _delete_all(client: Client, batch: Batch) -> str:
    """Try to delete keys in one transaction, and return the outcome."""
    node = client._node  # noqa: SLF001 - internal to this package
    try:
        deletes = [transactions.operation("delete-cas", key, index=index) for key, index in batch]
        is_deleted = transactions.write(node, deletes, node.write_headers(None, "", ""))
    except ClientError as error:
        return error.outcome
    return _DELETED if is_deleted else REJECTED


def _with_unknown_batch(error: ClientError, batch: Batch) -> ClientError:
    """Amend a failed delete's error, since the transaction before it may have been applied."""
    return ClientError(
        f"{error}; an earlier request may have deleted {counted(len(batch), 'key')}, from"
        f" {batch[0][0]!r} through {batch[-1][0]!r}",
        UNKNOWN,
        error.status,
    )
