"""Generates peer port requests that a node must reject.

Every input is one of the following:

* Invalid for the codec: truncated, mistyped, or meant for another cluster, node, or version.
* Out of range, with an impossibly large term, index, count, or length.
* An impossible request, such as a membership change for a nonexistent server.
* A Raft snapshot with invalid contents.

Byzantine faults are out of scope. Raft trusts its members, so a plausible but false message about
a log, vote, or leader can lose data, and a node that detects one deliberately exits. For the same
reason, forged leader messages always use the real leader's ID.
"""

import hashlib
import json
from collections.abc import Iterator
from dataclasses import fields
from random import Random
from typing import Any, get_type_hints

import msgspec
from msgspec import inspect

from raft.core import messages
from raft.core.model import Boundary, Configuration, Member
from raft.errors import MessageRejected
from raft.transport import codec
from raft.transport.http_server import MESSAGES_PATH, SNAPSHOT_PATH
from raft.transport.security import PROOF_PATH
from service.agent.integrity import state_comparison
from service.agent.membership import bootstrap, discovery, members
from service.features.instances import peers as instances
from service.features.ui import status_poller
from tests.tools.fuzz.by_type import maker_of
from tests.tools.fuzz.inputs import (
    CLUSTER_ID,
    LEADER,
    LEADER_ID,
    NEXT,
    NODE_IDS,
    NODES,
    PEER,
    TERM,
    Input,
)
from tests.tools.fuzz.values import (
    DEPTHS,
    FAR,
    NUMBERS,
    SESSIONS,
    STRANGERS,
    chance,
    damaged_bytes,
    damaged_value,
    odd_text,
    weighted,
)

BODY_BYTES_MAX = 64 * 1024 * 1024
OF_A_LEADER = (messages.AppendRequest, messages.Heartbeat, messages.InstallSnapshot)
OF_ANYBODY = (
    messages.AppendAccepted,
    messages.AppendRejected,
    messages.HeartbeatResponse,
    messages.ProposeRequest,
    messages.ProposeResponse,
    messages.ReadIndexRequest,
    messages.PreVoteRequest,
)
"""Messages that are also sent in the current term. An impossible index always invalidates them."""

_CONFIGURATION = Configuration(
    tuple(Member(node_id, node_id, "127.0.0.1:1") for node_id in NODE_IDS)
)
_DAMAGES = ((6, "value"), (4, "bytes"), (2, "party"), (0.1, "count"), (1, "depth"))
_LENGTHS = (b"99999999999", b"-1", b"%d" % 2**64, b"1x", b"0x10", b"+5", b"5, 5", b"9" * 400)
_STATES = (b"", b"no state", b"SQLite format 3\0" + bytes(5_000))


def make(rng: Random) -> Iterator[Input]:
    """Generate a peer port request."""
    makers = ((5, _far), (6, _malformed), (2, _piece), (2, _question), (1, _no_request))
    yield weighted(rng, makers)(rng)


def _request(node: int, path: str, body: bytes, method: str = "POST") -> Input:
    head = f"{method} {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n"
    return Input(PEER, node, head.encode() + body)


def _envelope(rng: Random, node: int, sender: str, trees: list[Any]) -> list[Any]:
    """Wrap messages in a transport envelope.

    :param sender: the sender's ID, or empty to pick any other member.
    """
    others = [node_id for node_id in NODE_IDS if node_id != NODE_IDS[node]]
    return [
        codec.PROTOCOL_VERSION,
        CLUSTER_ID,
        sender or rng.choice(others),
        NODE_IDS[node],
        trees,
    ]


def _far(rng: Random) -> Input:
    """Generate a well-formed message with an impossibly high term or index."""
    node = rng.randrange(NODES)
    number = rng.choice(tuple(codec.KINDS))
    kind = codec.KINDS[number]
    sender = ""
    term = rng.choice(FAR)
    if kind in OF_A_LEADER and chance(rng, 0.7):
        sender = LEADER_ID
        term = TERM
    elif kind in OF_ANYBODY and chance(rng, 0.7):
        term = TERM
    envelope = _envelope(rng, node, sender, [_message(rng, number, term, FAR)])
    return _request(node, MESSAGES_PATH, msgspec.msgpack.encode(envelope))


def _message(rng: Random, number: int, term: int, numbers: tuple[int, ...]) -> list[Any]:
    """Generate a message in wire format.

    :param numbers: candidate values for its indexes.
    """
    made: list[Any] = [number, term]
    kind = codec.KINDS[number]
    if kind is messages.AppendRequest:
        previous = rng.choice(numbers)
        count = rng.randrange(3)
        entries = [[previous + at + 1, term, rng.randrange(3), b"x"] for at in range(count)]
        return [*made, previous, 1, entries, rng.choice(numbers)]
    if kind is messages.InstallSnapshot:
        return [*made, msgspec.to_builtins(Boundary(rng.choice(numbers), 1, _CONFIGURATION))]
    return made + [_FIELDS[column](rng, numbers) for column in _columns(kind)]


def _malformed(rng: Random) -> Input:
    """Generate messages that the codec rejects."""
    node = rng.randrange(NODES)
    count = rng.choice((0, 1, 1, 1, 2, 5))
    trees = [_message(rng, rng.choice(tuple(codec.KINDS)), 1, (1, 2, 3)) for _ in range(count)]
    envelope = _envelope(rng, node, "", trees)
    damage = weighted(rng, _DAMAGES)
    if damage == "party":
        odd = (2, 0, "", SESSIONS[0], NODE_IDS[node])
        envelope[rng.randrange(4)] = rng.choice(odd)
    elif damage == "count":
        envelope[4] = trees * 5_000
    elif damage == "value":
        envelope = damaged_value(rng, envelope)
    body = msgspec.msgpack.encode(envelope)
    if damage == "bytes":
        body = damaged_bytes(rng, body)
    elif damage == "depth":
        end = rng.choice((b"", b"\xdd\xff\xff\xff\xff"))
        body = b"\x95\x01" + b"\x91" * rng.choice(DEPTHS) + end
    try:
        codec.decode(body, CLUSTER_ID, NODE_IDS[node], BODY_BYTES_MAX)
    except MessageRejected:
        return _request(node, MESSAGES_PATH, body)
    return _request(node, MESSAGES_PATH, body[:-1])  # truncate it in case it's valid


def _piece(rng: Random) -> Input:
    """Generate a Raft snapshot chunk with invalid contents or an impossibly large declared size."""
    node = rng.randrange(NODES)
    data = rng.choice(_STATES)
    size = len(data) + weighted(rng, ((5, 0), (1, 1), (2, 2**40), (1, 2**62)))
    boundary = Boundary(rng.choice((NEXT, 2**50, 2**61)), 1, _CONFIGURATION)
    message = messages.InstallSnapshot(LEADER_ID, NODE_IDS[node], TERM, boundary)
    checksum = hashlib.sha256(data).hexdigest() if chance(rng, 0.7) else "0" * 64
    offset = rng.choice((0, 0, 0, size - len(data)))
    body = codec.encode_chunk(
        CLUSTER_ID, codec.SnapshotChunk(message, size, checksum, offset, data)
    )
    return _request(node, SNAPSHOT_PATH, damaged_bytes(rng, body) if chance(rng, 0.4) else body)


def _question(rng: Random) -> Input:
    """Generate a JSON peer request that can't change the cluster."""
    question: Any
    path, question = rng.choice(
        (
            (bootstrap.PATH, {}),
            (discovery.PATH, _announcement(rng)),
            (status_poller.PATH, _survey(rng)),
            (instances.PATH, _about_clients(rng)),
            (state_comparison.PATH, {"cluster_id": CLUSTER_ID, "index": rng.choice(NUMBERS)}),
            (members.PATH, {"operation": {"type": "members", "stale": chance(rng, 0.5)}}),
            (members.PATH, {"operation": {"type": "health"}}),
            (members.PATH, {"operation": _change(rng), "forwarded": chance(rng, 0.5)}),
        )
    )
    if chance(rng, 0.5):
        question = damaged_value(rng, question)
    body = json.dumps(question, default=repr).encode("utf-8", "surrogatepass")
    if chance(rng, 0.2):
        body = damaged_bytes(rng, body)
    if chance(rng, 0.05):
        body = b"[" * rng.choice(DEPTHS)
    return _request(rng.choice((0, 1, 2, LEADER)), path, body)


def _survey(rng: Random) -> dict[str, Any]:
    """Generate a request for events and traffic, starting at a random position."""
    numbers = {name: rng.choice(NUMBERS) for name in ("cursor", "first_step")}
    return {"cluster_id": CLUSTER_ID, "name": odd_text(rng), **numbers}


def _about_clients(rng: Random) -> dict[str, Any]:
    """Generate a request for a page of instances, with one stopped and one unresponsive process."""
    marks = {field: [["", odd_text(rng), rng.choice(NUMBERS)]] for field in ("goodbyes", "silent")}
    recipient = rng.choice(NODE_IDS)
    start = rng.choice(NUMBERS)
    return {"cluster_id": CLUSTER_ID, "recipient": recipient, "start": start, **marks}


def _announcement(rng: Random) -> dict[str, Any]:
    """Announce an invalid or unreachable address."""
    address = rng.choice(("127.0.0.1:1", "127.0.0.1:99999", "[::1", ""))
    node = rng.choice((*NODE_IDS, *STRANGERS))
    return {"cluster_id": CLUSTER_ID, "id": node, "process": odd_text(rng), "address": address}


def _change(rng: Random) -> dict[str, Any]:
    """Generate a membership change for an unknown name or unreachable address."""
    kind = rng.choice(("remove", "promote", "demote", "transfer", "add"))
    stranger = rng.choice(STRANGERS) if chance(rng, 0.5) else odd_text(rng) or STRANGERS[0]
    if kind != "add":
        return {"type": kind, "member": stranger}
    address = rng.choice(("127.0.0.1:1", "127.0.0.1:99999", "127.0.0.1", "[::1", ""))
    return {"type": kind, "name": stranger, "address": address}


def _no_request(rng: Random) -> Input:
    """Generate an incomplete request, or one that isn't part of the peer protocol."""
    path = rng.choice((MESSAGES_PATH, SNAPSHOT_PATH, members.PATH, PROOF_PATH, "/", "/raft/v1/"))
    whole = _request(rng.randrange(NODES), path, b"{}", rng.choice(("GET", "POST", "PUT")))
    head = b"POST " + path.encode() + b" HTTP/1.1\r\nHost: x\r\n"
    data = rng.choice(
        (
            whole.data,
            damaged_bytes(rng, whole.data),
            rng.randbytes(200),
            head + b"Content-Length: " + rng.choice(_LENGTHS) + b"\r\n\r\nx",
            head + b"Transfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\nx",
            head + b"X: " + b"x" * 20_000,
        )
    )
    return whole._replace(data=data, alone=True)


def _columns(kind: type) -> list[tuple[str, Any]]:
    """Return a message's field names and types, excluding sender, recipient, and term."""
    hints = get_type_hints(kind)
    names = [field.name for field in fields(kind) if field.name not in {"sender", "to", "term"}]
    return [(name, hints[name]) for name in names]


def _field(name: str, hint: Any) -> Any:
    """Return a generator for a message field, which takes the candidate index values."""
    if hint is int:
        return lambda rng, numbers: rng.choice(numbers)
    maker = maker_of(inspect.type_info(hint), name)
    return lambda rng, _: maker(rng)


_FIELDS = {
    column: _field(*column)
    for kind in codec.KINDS.values()
    if kind not in {messages.AppendRequest, messages.InstallSnapshot}
    for column in _columns(kind)
}
