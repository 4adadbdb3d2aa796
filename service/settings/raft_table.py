"""Derives the settings ``raft_…`` of a node from the settings of the Raft library."""

import re
from dataclasses import make_dataclass
from typing import TYPE_CHECKING, Any

from raft.config import MIB, RELOADABLE, SETTINGS, Setting
from service.settings.values import declare

# The log is in memory, and a node must fit into 256 MB. So a node compacts its log earlier.
_DEFAULTS = {"snapshot_threshold_bytes": 8 * MIB}


def _field(row: Setting) -> tuple[str, type, Any]:
    kind, unit = (bool, "") if row.unit == "switch" else (int, row.unit)
    rule = re.sub(r"\w+_\w+", r"`raft_\g<0>`", row.rule).replace(";", " and")
    declared = declare(
        kind(_DEFAULTS.get(row.name, row.default)),
        f"{row.help} The value {rule}." if rule else row.help,
        unit=unit,
        range=(row.minimum, row.maximum),
        cluster=True,
        reloadable=row.name in RELOADABLE,
    )
    return f"raft_{row.name}", kind, declared


if TYPE_CHECKING:

    class RaftSettings:
        """Declares those ``raft_…`` settings that the service's own code reads as attributes."""

        raft_tick_ms: int
        raft_proposal_bytes_max: int
        raft_proposal_timeout_ms: int
        raft_forwarding: bool

else:
    RaftSettings = make_dataclass(
        "RaftSettings", map(_field, SETTINGS), frozen=True, slots=True, kw_only=True
    )
