"""Tests for a client that opens more connections than the node's file descriptor limit."""

import resource
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.cluster import Node, free_ports
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(240)]

FILES = 256


def test_idle_connections_above_the_file_limit_block_nobody(tmp_path: Path) -> None:
    """Covers both the API port and the peer port. None of the node's processes may exit."""
    api, peer = free_ports(2)
    node = Node("n1", tmp_path, api_port=api, peer_port=peer, initial="", settings={})
    program = Path(node.python).with_name("kvorum")
    limited = tmp_path / "kvorum"
    limited.write_text(
        f'#!/bin/sh\nulimit -Sn {FILES // 2} && ulimit -Hn {FILES} && exec "{program}" "$@"\n'
    )
    limited.chmod(0o755)
    node.python = str(tmp_path / "python")  # the node starts the program beside its interpreter
    node.start()
    try:
        wait_until(node.ready, "the node is ready")
        pids = node.pids()
        with ExitStack() as idle:
            for port in (api, peer):
                for _ in range(FILES + 100):
                    idle.enter_context(socket.create_connection(("127.0.0.1", port), timeout=60))
                wait_until(
                    lambda port=port: node.put(f"a{port}", b"1").text == "true",
                    "a write is answered",
                )
                assert node.get(f"a{port}", "raw&consistent").content == b"1"
        assert node.pids() == pids
        assert {resource.prlimit(pid, resource.RLIMIT_NOFILE)[0] for pid in pids} == {FILES}
        assert "closing connections from the heaviest clients" in node.log()
        assert "Traceback" not in node.log()
    finally:
        assert node.terminate() == 0
