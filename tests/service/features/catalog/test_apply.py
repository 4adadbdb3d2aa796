"""How the record of the servers and the configuration of autopilot are stored."""

from __future__ import annotations

from typing import TYPE_CHECKING

from service.domain import autopilot
from service.domain.autopilot import AutopilotConfiguration
from service.domain.commands import (
    KvPut,
    RecordServers,
    ServerRecord,
    SetAutopilot,
)
from service.domain.servers import Server
from service.features.catalog import rows as catalog_rows
from service.store.changes import Changes

if TYPE_CHECKING:
    from tests.support.state_node import Node


def test_server_record_moves_only_the_indexes_that_changed(node: Node) -> None:
    """A record moves the indexes of what differs and of nothing else; the same record again changes
    nothing.
    """
    one, two = (
        ServerRecord("i1", "n1", "a:1", True, True),
        ServerRecord("i2", "n2", "a:2", True, True),
    )
    node.apply(RecordServers([two, one]))
    assert node.machine.take_changes().tables == ["servers"]
    node.apply(RecordServers([one, two]), KvPut(b"k", b"v"))
    assert node.machine.take_changes() == Changes(3, [b"k"], [], everything=False)
    node.apply(RecordServers([one, ServerRecord("i2", "n2", "a:2", True, False)]))
    found, _ = node.reader.tables(catalog_rows.read_servers)
    assert found == (
        [
            Server("i1", "n1", "a:1", True, True, 1, 1, 1),
            Server("i2", "n2", "a:2", True, False, 1, 1, 4),
        ],
        1,
        4,
    )
    node.apply(RecordServers([ServerRecord("i1", "n1", "b:1", False, True)]))
    found, _ = node.reader.tables(catalog_rows.read_servers)
    assert found == ([Server("i1", "n1", "b:1", False, True, 1, 5, 1)], 5, 5)


def test_autopilot_config_is_replaced_if_its_condition_holds(node: Node) -> None:
    """The record is replaced whole; a condition that does not hold changes nothing."""
    assert node.reader.tables(catalog_rows.read_autopilot)[0] is None
    new = AutopilotConfiguration(cleanup_dead_servers=True, max_trailing_logs=2**64 - 1)
    default = autopilot.DEFAULT
    assert node.apply(
        SetAutopilot(default, cas=5), SetAutopilot(default, cas=0), SetAutopilot(new, cas=0)
    ) == [False, True, False]
    assert node.reader.tables(catalog_rows.read_autopilot)[0] == (autopilot.DEFAULT, 2, 2)
    assert node.apply(SetAutopilot(new, cas=2), SetAutopilot(autopilot.DEFAULT, cas=2)) == [
        True,
        False,
    ]
    assert node.reader.tables(catalog_rows.read_autopilot)[0] == (new, 2, 4)
