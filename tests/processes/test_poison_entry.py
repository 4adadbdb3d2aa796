"""Tests that a command that can't be applied doesn't crash any node."""

import re
from pathlib import Path
from subprocess import run
from sys import executable

import pytest
import requests

from raft.core.model import Entry, EntryKind
from raft.ports import WriteBatch
from raft.storage.sqlite import SqliteLog
from service.domain.codec import encode, stamp
from service.domain.commands import Command, KvPut, SessionCreate
from service.domain.entries import Session
from service.errors import RequestFailed, RequestRejected
from service.ipc.client import AgentClient
from service.settings import load
from tests.support.cluster import Cluster, Node
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(240)]

SESSION = "11111111-aaaa-4aaa-8aaa-111111111111"
ENDLESS = SessionCreate(Session(SESSION, "", "n1", (1 << 64) - 1, "release", "", 0, None, None))
"""A command whose lock delay can be encoded but overflows its database column."""


def append(node: Node, *commands: bytes | Command) -> int:
    """Append entries to a stopped node's log, as a leader on an older version could have.

    :returns: the first new entry's index.
    """
    store = SqliteLog(node.data_dir)
    last = store.load().entries[-1]
    entries = []
    for index, command in enumerate(commands, last.index + 1):
        data = command if isinstance(command, bytes) else encode(command)
        entries.append(Entry(index, last.term, EntryKind.COMMAND, stamp(data, 1)))
    store.write(WriteBatch(None, tuple(entries)))
    store.close()
    return last.index + 1


def propose(node: Node, command: bytes) -> str:
    """Send a command to a node's agent as a web worker would, and return the rejection."""
    client = AgentClient(load(node.environ).socket_path)
    client.start()
    try:
        client.propose(command)
    except RequestRejected as error:
        return f"{type(error).__name__}: {error}"
    finally:
        client.close()
    return "done"


def metric(node: Node, name: str) -> float:
    """Return a value from ``/metrics``, or 0 if it's missing."""
    lines = requests.get(f"{node.url}/metrics", timeout=30).text.splitlines()
    found = (line.split()[1] for line in lines if line.startswith(f"kvorum_{name} "))
    return float(next(found, "0"))


def test_a_command_that_fails_on_every_node_stops_no_node(cluster: Cluster) -> None:
    """Undecodable commands are rejected. Commands that fail in apply are counted on every node."""
    leader = cluster.leader()
    follower = cluster.followers()[0]
    for node in (leader, follower):
        assert propose(node, b"\x01\xff").startswith("RequestRejected: ")
        assert metric(node, "commands_failed_total") == 0
    told = propose(follower, encode(ENDLESS))
    assert told.startswith(f"{RequestFailed.__name__}: the command at index ")
    assert "nothing was changed" in told
    assert follower.put("after", b"1").text == "true"
    for node in cluster.nodes:
        assert node.get("after").content == b"1"
        wait_until(
            lambda node=node: metric(node, "commands_failed_total") == 1,
            f"{node.name} has counted it",
        )
    wait_until(
        lambda: any(
            re.search(r"all replicas match .*the command at", node.log()) for node in cluster.nodes
        ),
        "the states were compared",
        seconds=120,  # A scheduled comparison can delay this one by a minute.
    )
    follower.kill()
    cluster.start_all()
    assert follower.get("after").content == b"1"
    assert not any("Traceback" in node.log() for node in cluster.nodes)


def test_node_stops_applying_at_a_command_of_a_later_version(tmp_path: Path) -> None:
    """After each restart, it serves stale reads and reports the required feature level."""
    cluster = Cluster(tmp_path, 1)
    node = cluster.nodes[0]
    needs = "feature level 200"
    try:
        cluster.start_all()
        assert node.put("before", b"1").text == "true"
        assert node.terminate() == 0
        later = append(node, b"\xc8later", KvPut(b"behind", b"1"))
        for _ in range(2):
            node.log_path.unlink()
            node.start()
            wait_until(lambda: needs in node.unready_reason(), "it says what it waits for")
            assert f"entry {later} is a command of {needs}" in node.log()
            assert node.get("before", "raw&stale").content == b"1"
            assert node.get("behind", "raw&stale").status_code == 404
            assert needs in node.status()["node"]["waits_for"]
            asked = run(
                [executable, "-m", "kvorum", "status", "--http-addr", node.url],
                capture_output=True,
                text=True,
                check=False,
            )
            assert asked.returncode == 11
            assert needs in asked.stdout
            assert node.terminate() == 0
    finally:
        cluster.kill_all()
