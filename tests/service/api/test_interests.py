"""The agent knows what the blocking queries of a worker wait for."""

from typing import Any

import gevent
import pytest

from service.ipc.protocol import Interest


@pytest.mark.parametrize(
    ("options", "is_prefix"), [(["raw", "stale"], False), (["keys", "recurse"], True)]
)
def test_the_agent_knows_the_watched_keys(worker: Any, options: list[str], is_prefix: bool) -> None:
    """The first query begins an interest, a new connection renews it, and the last ends it."""

    def announced() -> list[bool]:
        worker.client.barrier()  # after this response, the worker has handled the agent's greeting
        worker.client.barrier()
        found = worker.agent.received(Interest)
        assert {(one.key, one.is_prefix) for one in found} == {(b"a", is_prefix)}
        return [one.on for one in found]

    worker.put("a")
    jobs = [gevent.spawn(worker.call, "GET", f"/v1/kv/a?index=99&{one}") for one in options]
    worker.until(lambda: worker.blocking.waiting == 2)
    assert announced() == [True]
    connection = worker.client.connection
    worker.agent.drop()
    worker.until(lambda: worker.client.connection > connection)
    for job in jobs:
        assert announced() == [True, True]
        worker.blocking.gone(job)
        job.get()
    assert announced() == [True, True, False]
