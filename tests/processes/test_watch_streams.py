"""``/v1/watch`` on real nodes."""

import socket
from contextlib import closing
from urllib.parse import urlsplit

import pytest
import requests

from tests.support.cluster import REQUEST_SECONDS, Cluster, Node
from tests.support.polling import wait_until
from tests.support.watching import Watcher

pytestmark = [pytest.mark.processes, pytest.mark.timeout(300)]


def watch(node: Node, position: int | None = None) -> closing[Watcher]:
    """Open a stream for ``app/``."""
    sock = socket.create_connection(("127.0.0.1", urlsplit(node.url).port or 0))
    headers = {} if position is None else {"Last-Event-ID": position}
    return closing(Watcher(sock, "prefix=app/", headers))


def test_a_watch_resumes_at_another_node_without_lost_or_repeated_changes(cluster: Cluster) -> None:
    """The first node is partitioned, and the second one shuts down."""
    leader = cluster.leader()
    first, second = cluster.followers()
    changes = f"{first.url}/v1/changes"
    wait_until(lambda: requests.get(changes, timeout=REQUEST_SECONDS), "the history has begun")
    with watch(first) as watcher:
        leader.store("app/1", b"")
        assert watcher.next().keys == ["app/1"]
        with first.paused():
            leader.store("app/2", b"")
            assert watcher.reason() == "no-leader"
    with watch(second, watcher.position) as watcher:
        assert watcher.next().keys == ["app/2"]
        second.terminate()
        assert watcher.reason() == "stopping"
    leader.store("app/3", b"")
    with watch(first, watcher.position) as watcher:
        assert watcher.next().keys == ["app/3"]
