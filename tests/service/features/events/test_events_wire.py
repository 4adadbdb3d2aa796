"""The event API, compared with Consul 1.8.7's responses."""

import json
import uuid
from typing import Any
from urllib.parse import quote

import gevent
import pytest

from service.domain import codec
from service.domain.commands import FireEvent
from service.features.events.filters import compile_filter
from service.features.events.model import EVENTS_MAX, event_index

LIST = "/v1/event/list"
TEXT = "text/plain; charset=utf-8"
TOO_LONG = (
    b'1 error occurred:\n\t* error broadcasting event to segment "": user event exceeds configured'
    b" limit of 512 bytes before encoding\n\n"
)


def fire(worker: Any, name: str, body: bytes = b"x") -> dict[str, Any]:
    """Fire an event, and return the response body."""
    reply = worker.call("PUT", f"/v1/event/fire/{name}", body)
    assert reply.status == 200, reply
    told: dict[str, Any] = json.loads(reply.body)
    return told


def names(worker: Any, query: str = "") -> list[str]:
    """Return the names of the listed events."""
    return [event["Name"] for event in json.loads(worker.call("GET", LIST + query).body)]


def test_firing_returns_the_event(worker: Any) -> None:
    """Its LTime isn't assigned yet, and the response has no index headers."""
    reply = worker.call("PUT", "/v1/event/fire/deploy", b"hello")
    told = json.loads(reply.body)
    form = (
        '{"ID":"%s","Name":"deploy","Payload":"aGVsbG8=","NodeFilter":"","ServiceFilter":"",'
        '"TagFilter":"","Version":1,"LTime":0}'
    )
    assert reply.body.decode() == form % told["ID"]
    assert {name for name in reply.headers if name != "Content-Length"} == {"Content-Type"}
    assert fire(worker, "a%2Fb", b"\x00\xff")["Payload"] == "AP8="
    empty = worker.call("PUT", "/v1/event/fire/empty?pretty&dc=dc1")
    assert b'    "Payload": null,\n' in empty.body
    assert empty.body.endswith(b"}\n")
    assert names(worker) == ["deploy", "a/b", "empty"]


def test_events_are_listed_in_firing_order(worker: Any) -> None:
    """LTime starts at 2, and the index is derived from the newest listed event's ID."""
    reply = worker.call("GET", LIST)
    assert (reply.body, reply.headers["X-Consul-Index"], reply.headers["Content-Type"]) == (
        b"[]",
        "1",
        "application/json",
    )
    assert "X-Consul-Knownleader" not in reply.headers
    first, second = fire(worker, "a", b"1"), fire(worker, "b", b"2")
    reply = worker.call("GET", LIST)
    assert json.loads(reply.body) == [first | {"LTime": 2}, second | {"LTime": 3}]
    assert reply.headers["X-Consul-Index"] == str(event_index(second["ID"]))
    assert worker.call("GET", f"{LIST}?name=a").headers["X-Consul-Index"] == str(
        event_index(first["ID"])
    )
    assert worker.call("GET", f"{LIST}?name=none").headers["X-Consul-Index"] == "1"
    assert names(worker, "?stale&consistent&dc=nope&node=other") == ["a", "b"]


def test_event_index_is_derived_from_its_id_as_in_consul() -> None:
    """The expected values were recorded from Consul."""
    assert event_index("9b1c3bdf-95eb-db23-303c-cf35759b7616") == 12331125069365423413
    assert event_index("eddb9862-86c0-1ff5-a93a-dac21e022f37") == 4963321521864061122


def test_events_are_listed_without_a_leader(worker: Any) -> None:
    """The list is read from local state."""
    fire(worker, "a")
    worker.agent.failing = "no-leader"
    assert names(worker) == ["a"]
    reply = worker.call("PUT", "/v1/event/fire/b", b"")
    assert (reply.status, reply.body) == (500, b"No cluster leader")


def test_event_for_other_nodes_is_accepted_but_not_listed(worker: Any) -> None:
    """This covers both node and service filters."""
    assert fire(worker, "mine?node=%5En")["NodeFilter"] == "^n"
    fire(worker, "other?node=n2")
    told = fire(worker, "web?node=x&service=web&tag=t")
    assert (told["NodeFilter"], told["ServiceFilter"], told["TagFilter"]) == ("x", "web", "t")
    assert names(worker) == ["mine"]


@pytest.mark.parametrize(
    ("uri", "status", "body"),
    [
        ("", 400, b"Missing name"),
        ("n?tag=consul", 500, b"Cannot provide tag filter without service filter"),
        ("n?node=%28", 500, b"Invalid node filter: error parsing regexp: missing closing ): `(`"),
        (
            "n?service=%28",
            500,
            b"Invalid service filter: error parsing regexp: missing closing ): `(`",
        ),
        (
            "n?service=a&tag=%28",
            500,
            b"Invalid tag filter: error parsing regexp: missing closing ): `(`",
        ),
        ("n?node=%5Ba", 500, b"Invalid node filter: error parsing regexp: missing closing ]: `[a`"),
        (
            "n?node=a%2A%2A",
            500,
            b"Invalid node filter: error parsing regexp: invalid nested repetition operator: `**`",
        ),
        (
            "n?node=%2A",
            500,
            (
                b"Invalid node filter: error parsing regexp: missing argument to repetition"
                b" operator: `*`"
            ),
        ),
        (
            "n?node=a%5C",
            500,
            (
                b"Invalid node filter: error parsing regexp: trailing backslash at end of"
                b" expression: ``"
            ),
        ),
        (
            "n?node=%28%3F%3Da%29",
            500,
            b"Invalid node filter: error parsing regexp: invalid or unsupported Perl syntax: `(?=`",
        ),
        (
            "n?node=a%7B1001%7D",
            500,
            b"Invalid node filter: error parsing regexp: invalid repeat count: `{1001}`",
        ),
        (
            "n?node=%5Cuaaaa",
            500,
            b"Invalid node filter: error parsing regexp: invalid escape sequence: `\\u`",
        ),
        (
            "n?node=%5Bb-a%5D",
            500,
            b"Invalid node filter: error parsing regexp: invalid character class range: `b-a`",
        ),
        ("n?node=%FF", 500, b"Invalid node filter: error parsing regexp: invalid UTF-8: `\xff`"),
        ("n?dc=nope", 500, b"No path to datacenter"),
    ],
)
def test_invalid_event_gets_consuls_error(worker: Any, uri: str, status: int, body: bytes) -> None:
    reply = worker.call("PUT", f"/v1/event/fire/{uri}", b"x")
    assert (reply.status, reply.headers["Content-Type"], reply.body) == (status, TEXT, body)
    assert names(worker) == []


def test_filters_use_re2_syntax(worker: Any) -> None:
    """Patterns that Consul accepts work, even if they'd be slow in a backtracking engine."""
    for number, expression in enumerate(
        [r"^(n+)+1$", "[[:alpha:]]1", r"\pL", r"\Qn1\E", "(?i)^N1$", r"(?:.*)*\z"]
    ):
        fire(worker, f"e{number}?node={quote(expression)}")
    assert names(worker) == [f"e{number}" for number in range(6)]


def test_stored_event_is_listed_even_if_its_filter_syntax_is_no_longer_supported(
    worker: Any,
) -> None:
    worker.agent.apply(_entry(FireEvent(str(uuid.uuid4()), b"old", b"", r"n7\Z")))
    assert names(worker) == ["old"]


def test_oversized_event_is_refused(worker: Any) -> None:
    """The name counts twice toward the limit. The maximum sizes were measured against Consul."""
    assert len(fire(worker, "a", b"x" * 414)["Payload"]) == 552
    assert worker.call("PUT", "/v1/event/fire/a", b"x" * 415)[::2] == (500, TOO_LONG)
    assert worker.call("PUT", "/v1/event/fire/a", b"x" * 10_000)[::2] == (500, TOO_LONG)
    assert worker.call("PUT", f"/v1/event/fire/{'a' * 300}", b"")[::2] == (500, TOO_LONG)
    fire(worker, "a" * 200, b"x" * 14)


@pytest.mark.parametrize("name", ["node", "service", "service=a&tag"])
def test_a_long_filter_is_not_compiled(worker: Any, name: str) -> None:
    """The size check runs first."""
    before = compile_filter.cache_info()
    assert worker.call("PUT", f"/v1/event/fire/a?{name}={'a' * 500}", b"")[::2] == (500, TOO_LONG)
    assert compile_filter.cache_info() == before


def test_each_event_route_allows_one_method(worker: Any) -> None:
    """A path without its trailing slash is redirected."""
    reply = worker.call("GET", "/v1/event/fire/n")
    assert (reply.status, reply.headers["Allow"], reply.body) == (
        405,
        "OPTIONS,PUT",
        b"method GET not allowed",
    )
    reply = worker.call("PUT", LIST, b"")
    assert (reply.status, reply.headers["Allow"]) == (405, "OPTIONS,GET")
    assert worker.call("GET", "/v1/event/fire").headers["Location"] == "/v1/event/fire/"
    assert worker.call("GET", f"{LIST}?index=abc")[::2] == (400, b"Invalid index")


def test_query_waits_for_a_newer_event_of_its_name(worker: Any) -> None:
    fire(worker, "a")
    index = worker.index(f"{LIST}?name=a")
    waiting = gevent.spawn(worker.call, "GET", f"{LIST}?name=a&index={index}&wait=10m")
    worker.until(lambda: worker.blocking.waiting == 1)
    fire(worker, "b")
    worker.put("k")
    gevent.sleep(0.05)
    assert not waiting.ready()
    second = fire(worker, "a", b"2")
    reply = waiting.get(timeout=60)
    assert [event["ID"] for event in json.loads(reply.body)][-1] == second["ID"]
    assert (
        worker.index(f"{LIST}?name=a&index={index}&wait=10m") == event_index(second["ID"]) != index
    )
    worker.until(lambda: worker.blocking.waiting == 0)


def test_query_on_an_empty_list_waits_for_the_first_event(worker: Any) -> None:
    """An empty list has index 1, and the query still honors its timeout."""
    assert worker.index(f"{LIST}?name=a&index=1&wait=10ms") == 1
    waiting = gevent.spawn(worker.call, "GET", f"{LIST}?name=a&index=1&wait=10m")
    worker.until(lambda: worker.blocking.waiting == 1)
    fire(worker, "a")
    assert json.loads(waiting.get(timeout=60).body)[0]["Name"] == "a"


def test_only_the_newest_256_events_are_kept(worker: Any) -> None:
    """Every node retains the same events."""
    for number in range(EVENTS_MAX + 2):
        worker.agent.apply(
            _entry(FireEvent(f"00000000-0000-0000-0000-{number:012}", f"e{number}".encode()))
        )
    assert names(worker) == [f"e{number}" for number in range(2, EVENTS_MAX + 2)]


def _entry(command: FireEvent) -> bytes:
    return codec.stamp(codec.encode(command), 1)
