"""The waiting clients: a measurement counts only if all of them waited and got the new value."""

import base64
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import pytest

from benchmarks.compare import dialects, wakeup
from benchmarks.compare.crowd import Crowd, CrowdFailed
from tests.support.stub_server import ANSWER, Stub

REQUEST = wakeup.DIALECT.wait("a?", 1)


def system_of(stub: Stub, **more: Any) -> Any:
    """A system in which the stub is both leader and follower."""
    return SimpleNamespace(
        roles=lambda: (stub.address, stub.address), watched=lambda: stub.address, **more
    )


def test_a_response_counts_when_it_is_whole() -> None:
    """Each client joins the pieces of its own response."""
    with (
        Stub(lambda _: [ANSWER[:-2], ANSWER[-2:]]) as stub,
        closing(Crowd(stub.address, 5)) as crowd,
    ):
        crowd.send([REQUEST] * 5)
        assert [response.data for response in crowd.receive(5)] == [ANSWER] * 5
        crowd.check_silent()


def test_an_early_response_fails_the_measurement() -> None:
    """A query that the server answers before the change has not waited."""
    with Stub() as stub, closing(Crowd(stub.address, 1)) as crowd:
        crowd.send([REQUEST])
        with pytest.raises(CrowdFailed, match="did not wait"):
            wakeup.await_waiting(system_of(stub, waiting=lambda: 0), crowd, 1)


@pytest.mark.parametrize(
    ("value", "void"),
    [(base64.b64decode(b"true"), ""), (b"other", "void: 3 responses lack the new value")],
)
def test_responses_must_contain_the_new_value(
    monkeypatch: pytest.MonkeyPatch, value: bytes, void: str
) -> None:
    """The stub always responds with ``true``, which is the Base64 of only one value."""
    monkeypatch.setattr(dialects, "values", lambda: iter([value]))
    monkeypatch.setattr(wakeup, "read_index", lambda *_: 1)
    monkeypatch.setattr(wakeup, "await_waiting", lambda *_: None)
    asker: Any = None
    with Stub() as stub:
        assert wakeup.measure(asker, system_of(stub), wakeup.Plan(3, 2), None)["void"] == void
