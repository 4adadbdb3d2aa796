"""An overloaded worker throttles the client that uses the most time. The clock is simulated."""

from collections import Counter
from types import SimpleNamespace
from unittest.mock import Mock

import gevent
import pytest
from greenlet import greenlet

from kvorum.serving.parser import HttpParseError
from service.api.fast.application import FastPath
from service.worker import load_shedding
from service.worker.shared import WorkerContext

READ = b"GET /v1/kv/a HTTP/1.1"
HEALTH = b"GET /readyz HTTP/1.1"
DELETE = b"DELETE /v1/kv/a HTTP/1.1"
RENEW = b"PUT /v1/session/renew/a HTTP/1.1"
LONG_DELETE = b"DELETE /v1/kv/a?token=" + b"x" * 40_000
TURNS = 40


@pytest.mark.gate
@pytest.mark.parametrize(
    ("requests", "expected"),
    [
        ([("a", READ, 0.2), *[("b", READ, 0.001)] * 9], {("a", READ)}),
        ([("a", READ, 0.2)], set()),
        ([("a", READ, 0.2), ("b", HEALTH, 0.001)], set()),
        ([("a", READ, 0.01), ("b", READ, 0.001)], set()),
        ([(client, READ, 0.2) for client in "abc"], set()),
        (
            [*(("a", head, 0.1) for head in (READ, HEALTH, DELETE, RENEW)), ("b", READ, 0.001)],
            {("a", READ)},
        ),
        (
            [*[("a", LONG_DELETE, 0.1)] * 2, ("a", RENEW, 0), ("b", READ, 0.001)],
            {("a", LONG_DELETE)},
        ),
        ([*[("a", DELETE, 0.001)] * 260, ("a", HEALTH, 0), ("b", READ, 0.001)], {("a", DELETE)}),
    ],
    ids=[
        "greedy",
        "alone",
        "alone with health checks",
        "enough time",
        "equal",
        "essential",
        "long deletes",
        "many deletes",
    ],
)
def test_client_is_refused_only_while_it_delays_others(
    monkeypatch: pytest.MonkeyPatch,
    requests: list[tuple[str, bytes, float]],
    expected: set[tuple[str, bytes]],
) -> None:
    """Each loop iteration handles the same requests, given as client, head, and cost in seconds."""
    application = SimpleNamespace(is_essential=FastPath.is_essential)
    service = WorkerContext(application=application, environ={}, is_last=bool)
    spent: list[float] = []
    refused: Counter[tuple[str, bytes]] = Counter()
    loop = gevent.getcurrent()
    over = Mock()
    monkeypatch.setattr(load_shedding, "Event", lambda: over)
    monkeypatch.setattr(
        load_shedding,
        "time",
        SimpleNamespace(thread_time=lambda: sum(spent), monotonic=lambda: sum(spent)),
    )
    monkeypatch.setattr(
        load_shedding, "gevent", SimpleNamespace(sleep=loop.switch, getcurrent=gevent.getcurrent)
    )

    def serve(client: str, head: bytes, seconds: float) -> None:
        gevent.getcurrent().client = client
        try:
            if service.admit is not None:
                service.admit(head)
            spent.append(seconds)
        except HttpParseError:
            refused[client, head] += 1

    sharing = greenlet(load_shedding.LoadShedder(service).run)
    for _ in range(TURNS):
        sharing.switch()
        for request in requests:
            greenlet(serve).switch(*request)
    sharing.throw()
    assert set(refused) == expected
    assert all(
        count <= TURNS / 2 * (4 if head == DELETE else 1) for (_, head), count in refused.items()
    )
    assert over.wait.call_count == refused.total()
    assert over.set.called == bool(expected)
