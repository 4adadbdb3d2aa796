"""Tests that a node reports a corrupt state database and exits."""

from pathlib import Path

import pytest

from tests.support.cluster import Node, free_ports
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(120)]

PAGE = 4096
DAMAGED = "failed its checksum"


def damage(node: Node, page: int) -> None:
    """Flip a bit in a state database page."""
    path = node.data_dir / "state-1.db"
    with path.open("r+b") as file:
        file.seek(page * PAGE - 100)
        byte = file.read(1)[0]
        file.seek(page * PAGE - 100)
        file.write(bytes([byte ^ 1]))


def filled(directory: Path) -> Node:
    """Provide a single node that was stopped after some writes."""
    api, peer = free_ports(2)
    node = Node(
        "n1",
        directory,
        api_port=api,
        peer_port=peer,
        initial="",
        settings={"KVORUM_SCRUB_MIB_PER_SECOND": "50", "KVORUM_REPAIR": "refuse"},
    )
    node.start()
    wait_until(node.ready, "the node is ready")
    for number in range(20):
        assert node.put(f"key/{number}", b"v" * 10_000).text == "true"
    assert node.terminate() == 0
    return node


def test_a_node_exits_with_code_3_if_its_state_is_damaged(tmp_path: Path) -> None:
    """The error identifies the page. The next start also fails, and explains how to recover."""
    node = filled(tmp_path)
    node.start()
    wait_until(node.ready, "the node is ready")
    assert node.get("key/7", "raw").content == b"v" * 10_000
    damage(node, 40)
    assert node.wait() == 3
    assert "fatal error, shutting down: verify the state checksums: " in node.log()
    assert DAMAGED in node.log()
    assert "Traceback" not in node.log()

    node.log_path.unlink()
    node.start()
    assert node.wait() == 3
    assert "state-1.db: page 40 of" in node.log()
    assert (
        f"{DAMAGED} (not repaired: the `repair` setting is 'refuse'; do not start"
        " the node from this data" in node.log()
    )
    assert "Traceback" not in node.log()
