"""Stores rollouts the way release 1.3 does, until the cluster reaches feature level 7."""

from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from service.features.rollouts.rows import Rollout


def encode(rollout: "Rollout") -> bytes:
    """Encode a rollout to the same bytes as release 1.3, which omits unused trailing fields."""
    if rollout.is_repair or rollout.drill:
        last_field = "drill"
    elif rollout.progress:
        last_field = "version"
    else:
        last_field = "ended_ms"
    count = rollout.__struct_fields__.index(last_field) + 1
    return msgspec.msgpack.encode(msgspec.structs.astuple(rollout)[:count])
