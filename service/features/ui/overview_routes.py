"""``/v1/cluster/overview``, ``/v1/cluster/events`` and ``/v1/cluster/preview``: the state of all
nodes, as one response or as a stream, and the effect of a change. They work without a quorum.
"""

import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import gevent

from service.api.cluster.node import Node
from service.api.http.errors import RequestRefused
from service.api.http.params import Params
from service.api.http.problem_json import choice_of, query_route, text_of
from service.api.http.responses import json
from service.api.http.routing import Route, Stream
from service.api.http.types import Environ
from service.errors import BackendError
from service.features.ui.model import STEPS_KEPT, AskNews, News
from service.features.ui.overview import Overview, flat
from service.features.ui.preview import EFFECTS, preview

STREAMS_MAX = 32
EVENTS_SECONDS = 0.25
OVERVIEW_SECONDS = 1.0
RECENT_STEPS = 3
"""The number of traffic steps in each overview of a stream, except in the first one."""

_CHANGES = ("role", "leader", "members")
_STREAM_HEADERS = (
    ("Content-Type", "application/x-ndjson"),
    ("Cache-Control", "no-store, no-transform"),
    ("X-Accel-Buffering", "no"),  # otherwise nginx delays the lines
)


def routes(node: Node) -> list[Route]:
    """The routes of this module."""

    def overview(_environ: Environ, _params: Params) -> dict[str, Any]:
        return _overview(node, _news(node, 0, STEPS_KEPT)).document()

    def change(_environ: Environ, params: Params) -> dict[str, Any]:
        action = choice_of(params, "action", EFFECTS)
        voter = choice_of(params, "voter", ("true", "false"), "true") == "true"
        cluster = _overview(node, _news(node, 0, 1))
        return preview(cluster, action, text_of(params, "member"), voter=voter)

    return [
        query_route("/v1/cluster/overview", overview),
        query_route("/v1/cluster/events", _Streams(node).open),
        query_route("/v1/cluster/preview", change),
    ]


class _Streams:
    """The event streams of a worker. A stream asks the agent only after it has sent its previous
    lines. So nothing is queued for a slow client; such a client misses events instead.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._count = 0

    def open(self, _environ: Environ, _params: Params) -> Stream:
        """Start a stream. It ends when the node stops, or the token loses its permission."""
        first = _news(self._node, 0, STEPS_KEPT)
        if self._count >= STREAMS_MAX:
            text = f"Too many requests follow the events; the limit is {STREAMS_MAX}."
            raise RequestRefused(429, text, (("Retry-After", "1"),))
        return 200, list(_STREAM_HEADERS), self._counted(self._lines(first))

    def _counted(self, lines: Iterator[bytes]) -> Iterator[bytes]:
        self._count += 1
        try:
            with suppress(BackendError, RequestRefused):
                yield from lines
        finally:
            self._count -= 1

    def _lines(self, news: News) -> Iterator[bytes]:
        node, due = self._node, 0.0
        while not node.backend.node_state.quitting:
            lines: list[dict[str, Any]] = []
            if news.events:
                lines.append({"type": "raft", "events": [flat(one) for one in news.events]})
            if news.survey:
                lines.append({"type": "overview", **_overview(node, news).document()})
                due = time.monotonic() + OVERVIEW_SECONDS
            if lines:
                yield b"".join(json(line) + b"\n" for line in lines)
            if not news.survey and any(event.kind in _CHANGES for event in news.events):
                due = 0.0
            else:
                gevent.sleep(EVENTS_SECONDS)
            news = _news(node, news.cursor, RECENT_STEPS if time.monotonic() >= due else 0)


def _news(node: Node, cursor: int, steps: int) -> News:
    return node.backend.ask_feature(AskNews(cursor, steps), News)


def _overview(node: Node, news: News) -> Overview:
    if news.survey is None:
        raise ValueError("the request to the agent did not ask for a survey")
    return Overview(news.survey, node.settings)
