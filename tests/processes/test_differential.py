"""Differential tests against a real Consul, and tests for the comparison tool itself."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import requests

from tests.tools.differential import effects
from tests.tools.differential.compare import INSIDE_DELETED, Order, compare
from tests.tools.differential.differences import DIFFERENCES
from tests.tools.differential.generate import sequence
from tests.tools.differential.operations import Memory, Operation, Sequence
from tests.tools.differential.run import Failure, shorten
from tests.tools.differential.servers import (
    CONSUL_VERSION,
    Pair,
    consul_version,
    find_consul,
    wait_until,
)
from tests.tools.differential.wire import Reply

pytestmark = pytest.mark.slow

CONSUL = find_consul()
RECORD = Path(__file__).parents[2] / "docs/reference/differential.json"
with_consul = pytest.mark.skipif(
    not CONSUL or consul_version(CONSUL) != CONSUL_VERSION,
    reason=f"no Consul {CONSUL_VERSION}: CONSUL_BIN names the program, or PATH",
)
OK: dict[str, str] = {"content-type": "application/json"}


@with_consul
@pytest.mark.processes
@pytest.mark.timeout(200)
def test_sessions_expire_as_in_consul() -> None:
    """On both servers, expiry releases or deletes the session's keys and starts the lock delay."""
    with Pair(CONSUL) as pair:
        urls = [f"http://127.0.0.1:{port}/v1" for port in pair.ports]
        sessions = [
            [
                _session(url, Behavior=behavior, TTL="10s", LockDelay="8s")
                for behavior in ("release", "delete")
            ]
            for url in urls
        ]
        other = [_session(url, LockDelay="0s") for url in urls]
        for url, pair_of_sessions in zip(urls, sessions, strict=True):
            for key, session in zip("rd", pair_of_sessions, strict=True):
                assert (
                    requests.put(f"{url}/kv/{key}?acquire={session}", data=b"held", timeout=30).text
                    == "true"
                )
        # Both delays run at the same time, so both servers must be watched at the same time.
        with ThreadPoolExecutor(len(urls)) as pool:
            seen = list(pool.map(_after_the_end, urls, sessions, other))
    assert seen[0] == seen[1]
    assert seen[0]["refused at first"] == ["false", "false"]
    assert seen[0]["keys"] == [[["held", 1, False]], 404]


@with_consul
@pytest.mark.processes
@pytest.mark.timeout(600)
def test_unusual_forms_of_http_have_the_same_effect_as_in_consul() -> None:
    """This holds for a node and a sidecar, with and without ACLs, except for the listed cases."""
    assert effects.main(CONSUL, seed=1, count=3000) == 0


@pytest.mark.parametrize(
    ("consul", "own"),
    [
        ((200, True, ["a"]), (200, True, ["b"])),
        ((200, True, ["a"]), (400, b"a reason", None)),
        ((403, b"denied", None), (200, b"value", None)),
        ((400, b"", None), (400, b"400 Bad Request", None)),
        ((400, b"", None), (400, b"a reason", ["a"])),
    ],
    ids=["other keys", "refused", "not denied", "no reason", "refused but written"],
)
def test_comparison_of_effects_notices_a_difference(consul: Any, own: Any) -> None:
    """Each rule of the comparison can fail."""
    assert not effects.agrees(effects.Effect(*consul), effects.Effect(*own))


def _session(url: str, **fields: str) -> str:
    created: str = requests.put(f"{url}/session/create", json=fields, timeout=30).json()["ID"]
    return created


def _after_the_end(url: str, sessions: list[str], other: str) -> dict[str, Any]:
    """Return the state after all sessions expire, and when their keys can be locked again."""
    for session in sessions:
        wait_until(
            lambda session=session: (
                requests.get(f"{url}/session/info/{session}", timeout=30).json() == []
            ),
            "the session has ended",
            60,
        )
    refused = [requests.put(f"{url}/kv/{key}?acquire={other}", timeout=30).text for key in "rd"]
    answers = [requests.get(f"{url}/kv/{key}", timeout=30) for key in "rd"]
    keys = [
        (
            [
                [
                    requests.get(f"{url}/kv/{entry['Key']}?raw", timeout=30).text,
                    entry["LockIndex"],
                    "Session" in entry,
                ]
                for entry in answer.json()
            ]
            if answer.ok
            else answer.status_code
        )
        for answer in answers
    ]
    for key in "rd":
        wait_until(
            lambda key=key: (
                requests.put(f"{url}/kv/{key}?acquire={other}", timeout=30).text == "true"
            ),
            "the delay is over",
            60,
        )
    locked = [requests.get(f"{url}/kv/{key}", timeout=30).json()[0]["LockIndex"] for key in "rd"]
    return {"refused at first": refused, "keys": keys, "locked": locked}


def test_recorded_runs_differ_from_consul_only_in_intended_ways() -> None:
    """Every difference in the published runs is a known, named one."""
    runs = json.loads(RECORD.read_text(encoding="utf-8"))["runs"]
    assert len({run["seed"] for run in runs}) == len(runs) > 0
    for run in runs:
        assert (run["differences"], run["consul"]) == (0, CONSUL_VERSION)
        assert run["operations"] == sum(run["kinds"].values()) == sum(run["statuses"].values())
        assert set(run["meant"]) <= {difference.name for difference in DIFFERENCES}


def test_generated_malformed_requests_contain_no_index_or_session_id() -> None:
    """Errors can quote any part of a request, so server-specific values would cause false
    positives.
    """
    made = [operation for number in range(300) for operation in sequence(658801, number).operations]
    bodies = [operation.body or b"" for operation in made if operation.kind == "txn odd"]
    assert sum(b'"KV"' in body for body in bodies) > 10
    assert not [body for body in bodies if b"<M" in body or b"<S" in body]


def memories() -> tuple[Memory, Memory]:
    """Return the tracked state for two servers with one session each."""
    return Memory("q1/", ("<P>a",), ["0" * 8 + "-0000-0000-0000-" + "0" * 12]), Memory(
        "q1/", ("<P>a",), ["1" * 8 + "-1111-1111-1111-" + "1" * 12]
    )


def answer(number: int, index: int, session: str = "", **changes: Any) -> Reply:
    """Build a response to a key read."""
    body = json.dumps([{"Key": "a", "Session": session, "ModifyIndex": number, **changes}]).encode()
    return Reply(200, {**OK, "x-consul-index": str(index)}, body)


GET = Operation("get one", "GET", "/v1/kv/<P>a")


@pytest.mark.parametrize(
    ("left", "right", "told"),
    [
        (answer(5, 5), answer(50, 50), []),
        (
            answer(5, 5, "0" * 8 + "-0000-0000-0000-" + "0" * 12),
            answer(50, 50, "1" * 8 + "-1111-1111-1111-" + "1" * 12),
            [],
        ),
        (answer(5, 5), answer(50, 51), ["X-Consul-Index"]),
        (answer(5, 5), answer(50, 50, Flags=1), ["body"]),
        (answer(5, 5), answer(50, 50, "1" * 8 + "-1111-1111-1111-" + "1" * 12), ["body"]),
        (Reply(200, OK, b"true"), Reply(200, {}, b"true"), ["header content-type"]),
        (Reply(200, OK, b"true"), Reply(200, OK, b"true\n"), ["body"]),
        (Reply(200, OK, b"true"), Reply(404, OK, b"true"), ["status"]),
        (
            Reply(200, {**OK, "x-consul-index": "1"}, b"true"),
            Reply(200, OK, b"true"),
            ["header x-consul-index"],
        ),
    ],
)
def test_comparison_covers_status_headers_body_and_indexes(
    left: Reply, right: Reply, told: list[str]
) -> None:
    """Server-specific identifiers are normalized first."""
    found = compare(GET, memories(), (left, right), Order())
    assert len(found) == len(told)
    assert all(message.startswith(start) for message, start in zip(found, told, strict=True))


def test_the_comparison_reports_indexes_that_kvorum_and_consul_order_differently() -> None:
    order = Order()
    assert [order.add(*pair) for pair in ((5, 50), (9, 90), (7, 70), (5, 50), (1, 1))] == [""] * 5
    for pair in ((5, 51), (6, 50), (6, 49), (6, 70), (8, 95), (10, 90), (4, 60)):
        assert order.add(*pair), pair
    assert order.add(6, 60, keep=False) == order.add(6, 61) == ""


def test_indexes_may_differ_from_consul_for_listings_inside_a_deleted_prefix() -> None:
    """This difference is intentional, but the same mismatch anywhere else is a failure."""
    found = []
    for path in ("<P>a", "<P>ab", "<P>b"):
        both = memories()
        order = Order()
        order.add(5, 50)
        for memory in both:
            memory.learn(
                Operation("delete recurse", "DELETE", "/v1/kv/<P>a?recurse"),
                Reply(200, OK, b"true"),
            )
        listing = Operation("get recurse", "GET", f"/v1/kv/{path}?recurse")
        found += compare(
            listing,
            both,
            (Reply(404, {"x-consul-index": "5"}, b""), Reply(404, {"x-consul-index": "51"}, b"")),
            order,
        )
    assert [message.startswith(INSIDE_DELETED) for message in found] == [False, True, False]


def test_failing_sequence_is_minimized() -> None:
    operations = tuple(Operation("", "PUT", str(number)) for number in range(40))

    def run(tried: Sequence) -> Failure | None:
        targets = [operation.target for operation in tried.operations]
        return (
            Failure(targets.index("30"), operations[30], ("differs",))
            if {"3", "17", "30"} <= set(targets)
            else None
        )

    made = Sequence((), operations)
    failure = run(made)
    assert failure is not None
    short, last = shorten(made, failure, run)
    assert [operation.target for operation in short.operations] == ["3", "17", "30"]
    assert last.position == 2
