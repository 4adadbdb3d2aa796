"""Recognizes log entries that only set keys without a condition: plain puts, and transactions that
consist of such puts.

The decoder of this module stops at the tag of any other command. So the agent's event loop can
examine every entry, and never decodes a part of an archive for this purpose.
"""

from collections.abc import Iterable

import msgspec

from service.domain.commands import STAMP_BYTES, KvPut, Permitted, Txn
from service.redaction import Redacted


class _PermittedPut(Redacted, msgspec.Struct, array_like=True, tag=Permitted.__struct_config__.tag):
    seen_index: int
    command: KvPut | Txn


_decode = msgspec.msgpack.Decoder(KvPut | Txn | _PermittedPut).decode


def keys_of_puts(entries: Iterable[bytes]) -> list[bytes] | None:
    """Return the keys that the log entries set, or None if any entry does something else."""
    keys = []
    for data in entries:
        try:
            command = _decode(data[STAMP_BYTES + 1 :])
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            return None
        if type(command) is _PermittedPut:
            command = command.command
        if type(command) is KvPut and command.cas is None:
            keys.append(command.key)
        elif type(command) is Txn and {one.verb for one in command.operations} == {"set"}:
            keys += [one.key for one in command.operations]
        else:
            return None
    return keys
