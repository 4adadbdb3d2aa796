"""Recognizes log entries that only set one key without a condition.

The decoder of this module stops at the tag of any other command. So the agent's event loop can
examine every entry, and never decodes a large transaction for this purpose.
"""

from collections.abc import Iterable

import msgspec

from service.domain.commands import STAMP_BYTES, KvPut, Permitted
from service.summary import Discreet


class _PermittedPut(Discreet, msgspec.Struct, array_like=True, tag=Permitted.__struct_config__.tag):
    seen_index: int
    command: KvPut


_decode = msgspec.msgpack.Decoder(KvPut | _PermittedPut).decode


def keys_of_puts(entries: Iterable[bytes]) -> list[bytes] | None:
    """Return the key of each log entry, or None if any entry is not a plain put."""
    keys = []
    for data in entries:
        try:
            command = _decode(data[STAMP_BYTES + 1 :])
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            return None
        put = command if type(command) is KvPut else command.command
        if put.cas is not None:
            return None
        keys.append(put.key)
    return keys
