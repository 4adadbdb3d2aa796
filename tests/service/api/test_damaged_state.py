"""Reading a corrupt state returns an error instead of data."""

from pathlib import Path
from typing import Any

import pytest

from service.api.acl.resolver import Resolver
from service.api.reads.queries import KEY, Query, StateReads
from service.errors import RequestRejected
from service.ipc import protocol
from service.ipc.client import AgentClient
from service.settings import Settings
from service.store.reader import Reader

PAGE = 4096
VALUE = b"v" * 500


def ruin(directory: Path) -> None:
    """Overwrite every page that holds values."""
    path = directory / "state-1.db"
    content = bytearray(path.read_bytes())
    for start in range(0, len(content), PAGE):
        if VALUE in content[start : start + PAGE]:
            content[start : start + PAGE] = b"\xa5" * PAGE
    path.write_bytes(content)


@pytest.mark.gate
@pytest.mark.parametrize(
    "uri", ["a/0100", "a/0100?stale", "?keys", "a/?recurse", "a/?recurse&stale"]
)
def test_read_of_a_damaged_state_gets_500_and_notifies_the_agent_once(
    worker: Any, tmp_path: Path, uri: str
) -> None:
    for number in range(300):
        worker.put(f"a/{number:04}", VALUE)
    worker.agent.machine.checkpoint()
    worker.reader.close()
    ruin(tmp_path)
    for _ in range(3):
        reply = worker.call("GET", f"/v1/kv/{uri}")
        assert (reply.status, reply.headers["Content-Type"]) == (500, "text/plain; charset=utf-8")
        assert b"the state in " in reply.body
        assert b"can't be read: database disk image is malformed" in reply.body
    worker.until(lambda: worker.agent.received(protocol.Suspect))
    assert len(worker.agent.received(protocol.Suspect)) == 1


def test_stale_read_fails_until_the_worker_has_first_reached_its_agent(
    worker: Any, tmp_path: Path
) -> None:
    """After the first connection, stale reads keep working without the agent."""
    worker.put("a", b"1")
    state = Reader(tmp_path)
    alone = StateReads(AgentClient(tmp_path / "nobody.sock"), state, Resolver(state, Settings()))
    with pytest.raises(RequestRejected, match="this node's agent hasn't opened the database yet"):
        alone.read(Query(KEY, b"a"), fresh=False)
    worker.agent.stop()
    worker.until(lambda: not worker.client.connected)
    assert worker.call("GET", "/v1/kv/a?stale&raw").body == b"1"
    worker.agent.start()
