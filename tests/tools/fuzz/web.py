"""Generates requests for every HTTP API route, and mutates half of them.

KV, transaction, and session requests come from :mod:`tests.tools.differential.generate`. Other
routes are discovered from the Flask app, so new ones are fuzzed automatically.

No request removes a cluster member or blocks for long.
"""

import json
import re
from collections.abc import Iterator
from dataclasses import replace
from functools import cache
from random import Random
from typing import Any, NamedTuple
from unittest.mock import MagicMock
from urllib.parse import quote

from service.api.app import create_app
from service.features.routes import BLUEPRINTS
from service.features.ui.preview import EFFECTS
from service.settings import load
from tests.tools.differential import generate, samples
from tests.tools.differential.operations import REFERENCE, Operation
from tests.tools.differential.wire import Request
from tests.tools.fuzz.cluster import MANAGEMENT
from tests.tools.fuzz.inputs import HTTP, INDEX_DIGITS, NODES, Input
from tests.tools.fuzz.values import (
    DEPTHS,
    HUGE,
    NUMBERS,
    SESSIONS,
    STRANGERS,
    chance,
    damaged_bytes,
    damaged_value,
    odd_text,
    weighted,
)

ABOUT_MEMBERS = ("/v1/cluster/members/", "/v1/operator/raft/peer")
RARE = (
    "/v1/cluster/check",
    "/v1/cluster/transfer",
    "/v1/operator/raft/transfer-leader",
    "/v1/agent/reload",
    "/v1/snapshot",
)
"""Routes that are rarely requested, because they're expensive or change the leader."""
ENDLESS = ("/v1/agent/monitor", "/v1/cluster/events", "/v1/watch")
_FILES = ("/", "/ui/keys/<key>", "/ui/static/<name>", "/ui/static/index.html")
"""Paths of the web UI, which are served before the router runs."""
_NEEDED = {
    "/v1/ui/search": {"q": ("a", "F/", "%00", "%ff", "a&values")},
    "/v1/ui/access": {"key": ("a", "%ff"), "accessor": ("", "%ff", *SESSIONS)},
    "/v1/cluster/preview": {"action": tuple(EFFECTS), "member": ("n1", "n2", "n9", "%ff", "")},
}
"""Parameters that each route needs to do meaningful work, with sample values."""
_NAMES = ("a", "n1", "n2", "consul", "passing", *SESSIONS)
_PARAMETERS = (
    *("dc", "ns", "index", "wait", "stale", "consistent", "cached", "consistency", "max_stale"),
    *("recurse", "keys", "raw", "separator", "flags", "cas", "acquire", "release", "pretty"),
    *("filter", "near", "node", "service", "tag", "name", "token", "segment", "wan", "passing"),
    *(
        "node-meta",
        "limit",
        "after",
        "prefix",
        "start",
        "end",
        "at",
        "loglevel",
        "policy",
        "reason",
        "ttl",
    ),
)
_TEXTS = ("", "1", "a", "f/", "dc1", "default", "n1", "10ms", "2s", "true", "key:a", "available")
_HEADERS = (
    ("X-Consul-Token", MANAGEMENT),
    ("X-Consul-Token", MANAGEMENT),
    ("X-Consul-Token", SESSIONS[0]),
    ("X-Request-Id", "request-1"),
    ("X-Change-Reason", "why"),
    ("Idempotency-Key", "key-1"),
    ("If-Match", '"1", "2"'),
    ("If-None-Match", "*"),
    ("Cache-Control", "max-age=1"),
    ("Accept-Encoding", "gzip"),
    ("Content-Type", "application/json"),
)
_ODD_PARTS = ((8, "parameter"), (3, "header"), (2, "json"), (0.02, "many"), (1, "path"))
_TOKEN = {
    "Description": "a",
    "Policies": [{"ID": SESSIONS[0]}, {"Name": "a"}],
    "Roles": [{"Name": "a"}],
    "ServiceIdentities": [{"ServiceName": "a", "Datacenters": ["dc1"]}],
    "NodeIdentities": [{"NodeName": "n1", "Datacenter": "dc1"}],
    "ExpirationTTL": "1h",
    "Local": False,
}
_RULES = 'key_prefix "a" { policy = "write" } operator = "read"'
_AUTOPILOT = {"CleanupDeadServers": False, "LastContactThreshold": "200ms", "MaxTrailingLogs": 250}
_BODIES: dict[str, Any] = {
    "/v1/acl/token": _TOKEN,
    "/v1/acl/policy": {"Name": "a", "Description": "", "Rules": _RULES, "Datacenters": ["dc1"]},
    "/v1/acl/role": {"Name": "a", "Policies": _TOKEN["Policies"]},
    "/v1/acl/auth-method": {"Name": "a", "Type": "jwt", "Config": {"BoundAudiences": ["a"]}},
    "/v1/acl/binding-rule": {"AuthMethod": "a", "BindType": "role", "BindName": "a"},
    "/v1/acl/login": {"AuthMethod": "a", "BearerToken": "a.a.a"},
    "/v1/internal/acl/authorize": [{"Resource": "key", "Access": "read", "Segment": "a"}],
    "/v1/operator/autopilot/configuration": _AUTOPILOT | {"MinQuorum": 3},
    "/v1/cluster/members": {"name": STRANGERS[0], "address": "127.0.0.1:1", "voter": False},
    "/v1/ui/validate": {"format": "yaml", "text": "a: &a [1, *a]"},
    "/v1/session/create": {"Name": "a", "TTL": "10s", "LockDelay": "1ms", "Behavior": "delete"},
    "/v1/txn": [{"KV": {"Verb": "set", "Key": "f/a", "Value": "YQ==", "Flags": 1}}],
}
"""Sample request bodies, by path prefix."""


class Path(NamedTuple):
    """A route that the application serves."""

    rule: str
    methods: tuple[str, ...]


@cache
def paths() -> tuple[Path, ...]:
    """Every path of the application, with its methods."""
    backend = MagicMock()
    backend.node_state.is_missing_data = False
    app = create_app(backend, MagicMock(), load({}), BLUEPRINTS)
    client = app.test_client()
    found = [Path(rule, ("GET",)) for rule in _FILES]
    for rule in app.url_map.iter_rules():
        allowed = client.options(re.sub("<.*?>", "x", rule.rule)).headers.get("Allow", "GET")
        found.append(Path(rule.rule, tuple(allowed.removeprefix("OPTIONS,").split(","))))
    return tuple(dict.fromkeys(found))


class Web:
    """An HTTP request generator.

    :param seed: the seed for KV request sequences.
    """

    def __init__(self, seed: int) -> None:
        self._seed = seed
        self._number = 0
        self._sequence: Iterator[Operation] = iter(())

    def make(self, rng: Random) -> Iterator[Input]:
        """Generate a request."""
        request = self._about_keys(rng) if chance(rng, 0.5) else any_route(rng)
        if chance(rng, 0.3):
            request = _with_odd_parts(rng, request)
        request = _patient(request)
        data = request.encode("x")
        alone = request.method == "HEAD" or request.target.startswith(_ENDLESS)
        if chance(rng, 0.1):
            data = damaged_bytes(rng, data)
            alone = True
        yield Input(HTTP, rng.randrange(NODES), data, alone)

    def _about_keys(self, rng: Random) -> Request:
        operation = next(self._sequence, None)
        if operation is None:
            self._number += 1
            self._sequence = iter(generate.sequence(self._seed, self._number).operations)
            operation = next(self._sequence)

        def resolve(found: re.Match[bytes]) -> bytes:
            if found[1] == b"P":
                return b"f/"
            if found[1] == b"S":
                return rng.choice(SESSIONS).encode()
            return b"%d" % rng.randrange(1, 50)

        target = REFERENCE.sub(resolve, operation.target.encode("utf-8", "surrogateescape"))
        body = None if operation.body is None else REFERENCE.sub(resolve, operation.body)
        return Request(operation.method, target, body, operation.headers, operation.chunked)


def any_route(rng: Random) -> Request:
    """Generate a well-formed request for a random route."""
    path = rng.choice(paths())
    while path.rule in RARE and chance(rng, 0.95):
        path = rng.choice(paths())
    method = rng.choice(path.methods) if chance(rng, 0.95) else rng.choice(samples.METHODS)
    about_members = path.rule.startswith(ABOUT_MEMBERS)
    names = STRANGERS if about_members else _NAMES
    target = re.sub("<.*?>", lambda _: quote(rng.choice(names)), path.rule)
    query = [_parameter(rng) for _ in range(rng.choice((0, 0, 1, 1, 2, 4)))]
    query += [f"{name}={rng.choice(some)}" for name, some in _NEEDED.get(path.rule, {}).items()]
    if about_members:
        query.append(f"{rng.choice(('id', 'address'))}={rng.choice(STRANGERS)}")
    headers = tuple(rng.sample(_HEADERS, rng.choice((0, 0, 1, 2))))
    if path.rule == "/v1/ui/validate":
        headers = (("Content-Type", "application/json"),)
    body = _body(rng, path.rule) if method in {"PUT", "POST"} else None
    return Request(method, f"{target}?{'&'.join(query)}".encode(), body, headers)


def _parameter(rng: Random) -> str:
    name = rng.choice(_PARAMETERS)
    if name == "index":
        return f"index={weighted(rng, ((3, INDEX_DIGITS), (1, rng.choice(NUMBERS)), (1, 1)))}"
    kinds = (
        (8, rng.choice(_TEXTS)),
        (2, rng.choice(NUMBERS)),
        (1, rng.choice(samples.UNSIGNED)),
    )
    return f"{name}={quote(str(weighted(rng, kinds)))}" if chance(rng, 0.8) else name


def _body(rng: Random, rule: str) -> bytes:
    wanted = next((body for start, body in _BODIES.items() if rule.startswith(start)), None)
    if wanted is None:
        return rng.choice((b"", b"x", b"{}", b"null", rng.randbytes(30)))
    if chance(rng, 0.4):
        wanted = damaged_value(rng, wanted)
    return json.dumps(wanted, default=repr).encode("utf-8", "surrogatepass")


def _with_odd_parts(rng: Random, request: Request) -> Request:
    """Mutate a request in a way that no well-behaved client would."""
    path, _, query = request.target.partition(b"?")
    match weighted(rng, _ODD_PARTS):
        case "parameter":
            return replace(request, target=path + b"?" + query + b"&" + _odd_parameter(rng))
        case "many":
            many = b"&".join([_odd_parameter(rng)] * rng.choice((100, 2_000)))
            return replace(request, target=path + b"?" + many + b"&" + query)
        case "path":
            odd = quote(odd_text(rng), errors="surrogatepass", safe="/").encode()
            return replace(request, target=path + odd + b"?" + query)
        case "json" if request.body is not None:
            return replace(request, body=rng.choice((b"[", b'{"a":')) * rng.choice(DEPTHS))
        case _:
            name = rng.choice(_HEADERS)[0]
            value = odd_text(rng).encode("utf-8", "surrogatepass")
            printable = value.decode("latin-1").translate({0: "?", 10: "?", 13: "?"})
            return replace(request, headers=(*request.headers, (name, printable)))


def _odd_parameter(rng: Random) -> bytes:
    odd = rng.choice((odd_text(rng), rng.choice(HUGE), rng.choice(NUMBERS), "(a|a)*" * 5 + "!"))
    return f"{rng.choice(_PARAMETERS)}={quote(str(odd), errors='surrogatepass')}".encode()


def _patient(request: Request) -> Request:
    """Cap a request's wait time. If a parameter is repeated, the first value wins."""
    path, _, query = request.target.partition(b"?")
    if b"index" not in query or _SHORT_WAIT.search(query):
        return request
    return replace(request, target=path + b"?wait=1ms&" + query)


_SHORT_WAIT = re.compile(rb"(?:^|&)wait=[0-9]{1,9}(?:ns|us|ms)")
_ENDLESS = tuple(path.encode() for path in ENDLESS)
