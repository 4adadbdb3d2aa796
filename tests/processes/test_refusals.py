"""Tests that startup failures give a clear error and a documented exit code, and change nothing."""

import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.cluster import Node, free_ports
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(120)]


def lone_node(directory: Path, name: str = "n1", **settings: str) -> Node:
    """A cluster of one."""
    api, peer = free_ports(2)
    return Node(name, directory, api_port=api, peer_port=peer, initial="", settings=settings)


def refusal(node: Node) -> tuple[int, str]:
    """Start a node that's expected to fail, and return its exit code and log."""
    node.start()
    code = node.wait()
    assert "Traceback" not in node.log(), node.log()
    return code, node.log()


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("KVORUM_NO_SUCH_THING", "1"),
        ("KVORUM_API_BIND", "127.0.0.1:99999"),
        ("KVORUM_RAFT_HEARTBEAT_MS", "400"),
    ],
    ids=["unknown setting", "bad port", "broken rule"],
)
def test_a_node_exits_with_code_2_if_a_setting_is_invalid(
    tmp_path: Path, variable: str, value: str
) -> None:
    """The error includes the setting and its value, and no data directory is created."""
    node = lone_node(tmp_path, **{variable: value})
    code, log = refusal(node)
    assert code == 2
    assert value in log or variable in log
    assert not node.data_dir.exists()


def test_directory_in_use_is_refused(tmp_path: Path) -> None:
    """The second process exits with 3, and the first is unaffected."""
    first = lone_node(tmp_path)
    first.start()
    try:
        wait_until(first.ready, "the node is ready")
        second = lone_node(tmp_path, KVORUM_DATA_DIR=str(first.data_dir))
        second.log_path = tmp_path / "second.log"
        code, log = refusal(second)
        assert code == 3
        assert "in use" in log
        assert first.put("a", b"1").text == "true"
    finally:
        first.kill()


def test_a_node_exits_with_code_3_if_a_newer_version_wrote_its_data_directory(
    tmp_path: Path,
) -> None:
    node = lone_node(tmp_path)
    node.start()
    wait_until(node.ready, "the node is ready")
    assert node.terminate() == 0
    with closing(sqlite3.connect(node.data_dir / "log.db")) as connection:
        connection.execute("PRAGMA user_version = 999")
    code, log = refusal(node)
    assert code == 3
    assert "999" in log


def test_a_node_exits_with_code_3_if_its_disk_is_full_at_startup(tmp_path: Path) -> None:
    place = tmp_path / "small"
    place.mkdir()
    if (
        subprocess.run(
            ["mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", str(place)],
            capture_output=True,
            check=False,
        ).returncode
        != 0
    ):
        pytest.skip("a small file system can't be mounted here (not root)")
    try:
        (place / "filling").write_bytes(b"x" * 60_000)
        node = lone_node(
            tmp_path,
            KVORUM_DATA_DIR=str(place / "data"),
            KVORUM_SOCKET_PATH=str(tmp_path / "agent.sock"),
        )
        code, log = refusal(node)
        assert code == 3, log
        assert "full" in log.lower() or "space" in log.lower(), log
    finally:
        subprocess.run(["umount", str(place)], check=True)
