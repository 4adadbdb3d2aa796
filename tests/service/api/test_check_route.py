"""``/v1/cluster/check``: POST starts a replica comparison, and GET returns its result."""

import json
from typing import Any
from unittest.mock import MagicMock, patch

import pytest

from service.api.app import create_app
from service.api.cluster.check import PATH
from service.api.reads.queries import StateReads
from service.domain.codec import encode
from service.domain.commands import CheckState
from service.domain.results import WriteResult
from service.domain.results import encode as encode_result
from service.errors import BackendError, NoLeader, OutcomeUnknown
from service.settings import load


class Backend:
    """A fake agent client.

    :ivar error: An exception to raise instead of responding.
    """

    has_connected = False
    node_state = MagicMock(is_missing_data=False)

    def __init__(self, error: BackendError | None = None) -> None:
        self.error = error
        self.asked: list[object] = []

    def propose(self, command: bytes) -> bytes:
        """Apply a command at index 17."""
        self.asked.append(command)
        if self.error:
            raise self.error
        return encode_result(WriteResult(ok=True, index=17))

    def check(self, index: int) -> dict[str, Any]:
        """Report that all replicas match."""
        self.asked.append(index)
        if self.error:
            raise self.error
        return {"index": index, "verdict": "equal", "nodes": []}


def answer(backend: Backend, method: str, query: str = "") -> tuple[int, dict[str, str], Any]:
    """Send a request and return the response."""
    app = create_app(backend, MagicMock(), load({}), ())  # type: ignore[arg-type]  # partial fake
    with patch.object(StateReads, "barrier"):
        response = app.test_client().open(f"{PATH}?{query}", method=method)
    body = response.data
    found = json.loads(body) if body.startswith(b"{") else body
    return response.status_code, dict(response.headers), found


@pytest.mark.gate
def test_post_starts_a_check_and_get_returns_its_result() -> None:
    backend = Backend()
    assert answer(backend, "POST")[::2] == (200, {"index": 17})
    assert answer(backend, "GET", "at=17&pretty")[::2] == (
        200,
        {"index": 17, "verdict": "equal", "nodes": []},
    )
    assert backend.asked == [encode(CheckState()), 17]


@pytest.mark.gate
@pytest.mark.parametrize(
    "query",
    [
        "",
        "at=",
        "at=0",
        "at=-1",
        "at=x",
        "at=1.5",
        "at=9223372036854775808",
        "at=" + "9" * 99,
        "at=%D9%A1",
        "index=17",
    ],
)
def test_invalid_index_is_refused(query: str) -> None:
    backend = Backend()
    status, headers, problem = answer(backend, "GET", query)
    assert (status, headers["Content-Type"], problem["type"]) == (
        400,
        "application/problem+json",
        "urn:kvorum:problem:malformed",
    )
    assert "a number from 1" in problem["detail"]
    assert backend.asked == []


@pytest.mark.gate
@pytest.mark.parametrize(
    ("error", "status", "outcome"),
    [(NoLeader(), 503, "rejected"), (OutcomeUnknown("the connection broke"), 500, "unknown")],
)
def test_failed_check_says_whether_it_may_have_started(
    error: BackendError, status: int, outcome: str
) -> None:
    found, headers, problem = answer(Backend(error), "POST")
    assert (found, headers["X-Kvorum-Outcome"], problem["outcome"], problem["status"]) == (
        status,
        outcome,
        outcome,
        status,
    )
    found, headers, problem = answer(Backend(error), "GET", "at=1")
    assert (found, "X-Kvorum-Outcome" in headers, problem["type"]) == (
        503,
        False,
        "urn:kvorum:problem:no-leader",
    )


def test_other_methods_get_405() -> None:
    status, headers, _ = answer(Backend(), "PUT")
    assert (status, headers["Allow"]) == (405, "OPTIONS,GET,POST")
