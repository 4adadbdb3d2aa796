"""Keys expire in a real cluster, also after its leader was killed."""

from collections.abc import Mapping
from datetime import UTC, datetime

import pytest

from tests.support.cluster import Cluster, wait_until
from tests.tools.faults.expiry import Key, Write

EXPIRES = "X-Kvorum-Expires"
WRITE = Write(sent=0, acknowledged=1, deadline=5, version="7")


@pytest.mark.processes
def test_deadlines_survive_the_leader(cluster: Cluster) -> None:
    """The next leader deletes only the key that is due, not early, and wakes a blocking query."""
    leader, (follower, _) = cluster.leader(), cluster.followers()

    def put(key: str, query: str) -> Mapping[str, str]:
        return wait_until(lambda: follower.put(key, b"v", query), f"{key} is written").headers

    long = put("long", "ttl=1h")[EXPIRES]
    put("kept", "ttl=1h")
    put("kept", "")
    assert EXPIRES not in wait_until(lambda: leader.get("kept"), "the leader responds").headers
    short = put("short", "ttl=3s")
    leader.kill()
    blocking = f"index={short['X-Kvorum-Index']}&wait=10m"
    wait_until(lambda: follower.get("short", blocking, 60).status_code == 404, "the key expires")
    assert datetime.now(UTC) >= datetime.fromisoformat(short[EXPIRES])
    assert wait_until(lambda: follower.get("", "keys"), "a listing").json() == ["kept", "long"]
    assert wait_until(lambda: follower.get("long"), "a read").headers[EXPIRES] == long


@pytest.mark.parametrize(
    ("key", "text"),
    [
        (Key(5, writes=[WRITE], last_seen=7.9, missed={WRITE: 8}), ""),
        (Key(5, writes=[WRITE], last_seen=8.1), "too long"),
        (Key(5, writes=[WRITE], missed={WRITE: 4.9}), "before its deadline"),
        (Key(5, writes=[WRITE, Write(2, 3, 7, "8")]), "renewed in time"),
        (Key(9, writes=[WRITE]), "plus the TTL"),
    ],
)
def test_the_fault_program_notices_each_violation(key: Key, text: str) -> None:
    """Two seconds of a failover don't count as a delay."""
    assert [text in found for found in key.violations([(4, 7)])] == [True] * bool(text)
