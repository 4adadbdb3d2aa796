"""Tests for the load generator, including how an open loop avoids coordinated omission."""

import itertools

import pytest

from benchmarks.compare import load
from benchmarks.compare.load import quantile, status_if_complete
from tests.support.stub_server import OK_RESPONSE, Stub

REQUEST = b"GET /v1/kv/a HTTP/1.1\r\nHost: bench\r\n\r\n"
PAUSE_SECONDS = 0.25


def requests(count: int | None = None) -> "itertools.repeat[bytes]":
    """Repeat the same request."""
    return itertools.repeat(REQUEST) if count is None else itertools.repeat(REQUEST, count)


@pytest.mark.gate
def test_a_server_pause_delays_many_requests_of_an_open_loop() -> None:
    """The server stalls for a third of the run, which must show up in the latency percentiles."""
    with Stub(pause_at=100, pause_seconds=PAUSE_SECONDS) as stub:
        figures = load.run((stub.address,), requests(301), 8, 60, rate=400)
    assert (figures.bad, len(figures.ended)) == (0, 301)
    assert quantile(figures.latencies, 0.8) > PAUSE_SECONDS / 5
    assert max(figures.latencies) > PAUSE_SECONDS * 0.9
    assert len(figures.lags) < 301 - 0.8 * PAUSE_SECONDS * 400, (
        "who waits for a connection is not called late"
    )


def test_an_open_loop_sends_at_the_requested_rate() -> None:
    with Stub() as stub:
        figures = load.run((stub.address,), requests(), 32, 0.125, rate=1000)
    arrivals = sorted(
        ended - took - figures.began
        for ended, took in zip(figures.ended, figures.latencies, strict=True)
    )
    assert arrivals == pytest.approx([number / 1000 for number in range(126)], abs=1e-6)
    assert min(figures.lags) >= 0, "no request is sent before it arrives"


def test_error_statuses_count_as_refused_requests() -> None:
    with Stub(
        lambda number: [
            OK_RESPONSE if number % 4 else b"HTTP/1.1 500 Error\r\nContent-Length: 0\r\n\r\n"
        ]
    ) as stub:
        figures = load.run((stub.address,), requests(100), 1, 60)
    assert (len(figures.ended), len(figures.latencies), len(figures.refused), figures.bad) == (
        75,
        75,
        25,
        25,
    )


@pytest.mark.parametrize("rate", [0.0, 500.0])
def test_broken_connections_count_as_unanswered(rate: float) -> None:
    """Once every connection is gone, the run stops and counts the pending requests."""
    with Stub(lambda number: [OK_RESPONSE] if number < 50 else []) as stub:
        figures = load.run((stub.address,), requests(), 2, 60, rate=rate)
    assert len(figures.ended) == 50
    assert figures.unanswered >= 2
    assert figures.bad == figures.unanswered


def test_the_load_ends_when_all_requests_were_sent() -> None:
    with Stub() as stub:
        figures = load.run((stub.address,), requests(1000), 16, 60)
        assert len(stub.requests) == 1000
    assert (len(figures.ended), figures.bad) == (1000, 0)


def test_connections_go_to_the_addresses_in_turn() -> None:
    """Two servers get half of the load each, even though one connection could handle it all."""
    with Stub() as stub, Stub() as other:
        load.run((stub.address, other.address), requests(4), 4, 60, rate=100)
        assert (len(stub.requests), len(other.requests)) == (2, 2)


def test_a_response_in_several_pieces_counts_once() -> None:
    """Covers both Content-Length and chunked responses."""
    by_length = [b"HTTP/1.1 200 OK\r\nContent-Len", b"gth: 4\r\n\r\ntr", b"ue"]
    chunked = [
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n",
        b"4\r\ntrue\r\n10",
        b"\r\n0123456789abcdef\r\n0\r\n",
        b"\r\n",
    ]
    with Stub(lambda number: by_length if number % 2 else chunked) as stub:
        figures = load.run((stub.address,), requests(20), 1, 60)
    assert (len(figures.ended), figures.bad) == (20, 0)
    assert min(figures.latencies) > 0.005


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (OK_RESPONSE, 2),
        (OK_RESPONSE[:-1], 0),
        (b"HTTP/1.1 503 No\r\nContent-Length: 0\r\n\r\n", 5),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 2),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n10\r\n\r\n", 0),
    ],
)
def test_a_response_is_complete_only_with_its_last_byte(data: bytes, status: int) -> None:
    assert status_if_complete(data) == status


def test_the_load_fails_if_it_cannot_connect() -> None:
    with Stub() as stub:
        address = stub.address
    with pytest.raises(OSError, match="onnect"):
        load.run((address,), requests(), 1, 1)
