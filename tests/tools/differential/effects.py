"""Compares the effects of unusual HTTP requests on Consul, a kvorum node, and a sidecar.

If Consul accepts a request, the others must return the same response and store the same keys. If
Consul denies permission, so must they. They may accept a request that Consul considers malformed.
Every rejection must give a reason and have no side effects. As an exception to the first rule,
kvorum rejects the unsafe writes that the compatibility page lists.
"""

import gzip
import json
import re
import tempfile
from base64 import b64encode
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import chain
from random import Random
from typing import Any, NamedTuple
from urllib.parse import unquote

from tests.support.cluster import free_ports
from tests.support.programs import started
from tests.tools.differential.differences import UNKNOWN_PATH, rejects_made_up_parameter
from tests.tools.differential.oddities import MANAGEMENT, ODDITIES, READER, WRITER, Draft, headers
from tests.tools.differential.refusals import REFUSALS
from tests.tools.differential.servers import Pair
from tests.tools.differential.wire import Connection, Reply, Request

_KEY = "/v1/kv/odd/key"
_SERVED = "served/"
_VALUE = "a=b&c\r\n\r\nDELETE /v1/kv/odd/other HTTP/1.1\r\nHost: x\r\n\r\n"
_WRITE = Draft("PUT", _KEY, body=_VALUE)
_OWN_FIELDS = ("CreateIndex", "ModifyIndex")
_ONLY_A_STATUS = re.compile(rb"([0-9]{3} [A-Za-z ]+)?")


def _set(key: str, value: bytes) -> dict[str, Any]:
    return {"KV": {"Verb": "set", "Key": key, "Value": b64encode(value).decode()}}


_RESET = [
    {"KV": {"Verb": "delete-tree", "Key": "odd/"}},
    _set("odd/key", b"old"),
    _set("odd/other", b"old"),
]
_PLAIN = (
    *[_WRITE] * 3,
    Draft("PUT", _KEY, "flags=5", _VALUE),
    Draft("PUT", "/v1/txn", body=json.dumps([_set("odd/new", b"new")])),
    Draft("DELETE", _KEY, framing=()),
    *(
        Draft("GET", f"/v1/kv/{folder}{key}", query, framing=())
        for folder in ("odd/", _SERVED)
        for key, query in (("key", ""), ("key", "raw"), ("", "keys"))
    ),
)


def generate(random: Random) -> Draft:
    """Return a request with one to three oddities, and usually with a token."""
    draft = random.choice(_PLAIN)
    if secret := random.choice((WRITER, WRITER, WRITER, WRITER, READER, "")):
        name = random.choice(("X-Consul-Token:", "Authorization: Bearer"))
        draft = headers(f"{name} {secret}")(draft)
    for kind in random.sample(list(ODDITIES), random.randint(1, 3)):
        draft = random.choice(ODDITIES[kind])(draft)
    return draft


class Effect(NamedTuple):
    """The result of a request.

    :ivar content: the body without indexes, or the target of a redirect.
    :ivar keys: the stored keys afterwards; None if they have not changed.
    """

    status: int
    content: Any
    keys: Any


class Server:
    """Sends requests to a server, starting from the same keys each time.

    :param port: the port to send requests to.
    :param store_port: the port of the server that stores the keys.
    """

    def __init__(self, port: int, store_port: int) -> None:
        self._client = Connection(port)
        self._store = Connection(store_port)
        self.manage("PUT", "/v1/txn", [*_RESET, _set(f"{_SERVED}key", b"served")])
        self._initial = self._keys()

    def close(self) -> None:
        """Close the connections."""
        self._client.close()
        self._store.close()

    def manage(self, method: str, target: str, document: object = None) -> Any:
        """Send a plain request with the management token, and return the response's content."""
        body = None if document is None else json.dumps(document).encode()
        self._store.send(Request(method, target.encode(), body, (("X-Consul-Token", MANAGEMENT),)))
        reply = self._store.receive(method)
        assert reply.status == 200, reply
        return _content(reply)

    def effect(self, draft: Draft) -> Effect:
        """Send a request on a persistent connection, so that framing bugs break the next
        request.
        """
        self._client.send_bytes(draft.encode())
        reply = self._client.receive(draft.method)
        keys = self._keys()
        if keys == self._initial:
            return Effect(reply.status, _content(reply), None)
        self.manage("PUT", "/v1/txn", _RESET)
        return Effect(reply.status, _content(reply), keys)

    def _keys(self) -> Any:
        return self.manage("GET", "/v1/kv/?recurse")


def _content(reply: Reply) -> Any:
    if reply.status == 301:
        return unquote(reply.headers["location"])
    is_compressed = reply.headers.get("content-encoding") == "gzip"
    body = gzip.decompress(reply.body) if is_compressed else reply.body
    if reply.status == 404 and body.startswith(UNKNOWN_PATH):
        return b""  # Consul gives no hint
    with suppress(ValueError):
        return json.loads(body, object_hook=lambda fields: fields | dict.fromkeys(_OWN_FIELDS))
    return body or reply.headers.get("x-kvorum-reason", "").encode()


@contextmanager
def servers(program: str, *, acls: bool) -> Iterator[dict[str, Server]]:
    """Start Consul, a node, and its sidecar. ``program`` is the path to the Consul binary."""
    with Pair(program, MANAGEMENT if acls else "") as pair, ExitStack() as stack:
        consul, node = (stack.enter_context(closing(Server(port, port))) for port in pair.ports)
        for server in (consul, node) if acls else ():
            for level, secret in (("write", WRITER), ("read", READER)):
                rules = f'key_prefix "" {{ policy = "{level}" }}'
                server.manage("PUT", "/v1/acl/policy", {"Name": level, "Rules": rules})
                token = {"SecretID": secret, "Policies": [{"Name": level}]}
                server.manage("PUT", "/v1/acl/token", token)
        [port] = free_ports(1)
        sidecar = stack.enter_context(closing(Server(port, pair.ports[1])))
        copies = stack.enter_context(tempfile.TemporaryDirectory())
        with started(
            f"http://127.0.0.1:{pair.ports[1]}",
            *("sidecar", f"--prefix={_SERVED}", f"--listen=127.0.0.1:{port}", f"--token={READER}"),
            before=("env", f"KVORUM_COPY_DIR={copies}"),
        ) as process:
            process.wait_for_error("serving revision")
            yield {"Consul": consul, "node": node, "sidecar": sidecar}


def agrees(consul: Effect, own: Effect) -> bool:
    """Whether kvorum's effect is allowed, given Consul's."""
    if not _is_refusal(consul):
        return own == consul
    return _is_explained(own) if _is_refusal(own) else consul.status != 403


def _rejects_unsafe_write(draft: Draft, consul: Effect, own: Effect) -> bool:
    """Whether kvorum rejected a write that Consul redirects or that has an unknown parameter."""
    is_rejected = draft.method != "GET" and own.status == 400 and _is_explained(own)
    return is_rejected and (consul.status == 301 or rejects_made_up_parameter(own.content))


def _is_refusal(effect: Effect) -> bool:
    return effect.status >= 400 and effect.status != 404


def _is_explained(refusal: Effect) -> bool:
    is_bare = isinstance(refusal.content, bytes) and _ONLY_A_STATUS.fullmatch(refusal.content)
    return refusal.keys is None and not is_bare


def check_generated(
    running: dict[str, Server], random: Random, count: int, statuses: Counter[int]
) -> Iterator[str]:
    """Compare ``count`` requests, and describe each difference.

    :param statuses: counts Consul's responses.
    """
    for _ in range(count):
        draft = generate(random)
        consul = running["Consul"].effect(draft)
        statuses[consul.status] += 1
        if consul.status == 404 and draft.method != "GET":
            consul = consul._replace(status=400)  # an unknown route, not a missing key
        # A sidecar serves its own prefix without a token. In a listing, Consul hides denied keys.
        is_listing = "keys" in draft.query or "recurse" in draft.query
        is_denied = consul.status == 403 or (consul.status == 404 and is_listing)
        needs_no_token = is_denied and _SERVED[:-1] in draft.path
        for name in ("node",) if needs_no_token else ("node", "sidecar"):
            own = running[name].effect(draft)
            if not (agrees(consul, own) or _rejects_unsafe_write(draft, consul, own)):
                yield _describe(draft, name, consul, own)


def check_refusals(running: dict[str, Server]) -> Iterator[str]:
    """Send each documented rejection's example, and describe any that contradict the table."""
    for refusal in REFUSALS:
        for example in refusal.examples:
            draft = example(headers(f"X-Consul-Token: {WRITER}")(_WRITE))
            consul = running["Consul"].effect(draft)
            for name in ("node", "sidecar"):
                own = running[name].effect(draft)
                if not (consul.keys and own.status == refusal.status and _is_explained(own)):
                    yield _describe(draft, name, consul, own)


def _describe(draft: Draft, name: str, consul: Effect, own: Effect) -> str:
    return f"{draft.encode()!r:.400}\n  Consul: {consul!r:.250}\n  {name}: {own!r:.250}"


def main(program: str, seed: int, count: int) -> int:
    """Compare ``count`` requests, half of them with ACLs. Return the exit code."""
    random = Random(seed)
    failures = 0
    for acls in (False, True):
        statuses = Counter[int]()
        with servers(program, acls=acls) as running:
            generated = check_generated(running, random, -(-count // 2), statuses)
            for failure in chain(check_refusals(running), generated):
                print(failure, flush=True)
                failures += 1
        print(
            f"seed {seed}, ACLs {'on' if acls else 'off'}: {statuses.total()} requests;"
            f" Consul's statuses: {dict(sorted(statuses.items()))}"
        )
    print(f"differences: {failures}")
    return 1 if failures or count < 1 else 0
