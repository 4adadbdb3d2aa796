"""Response comparison for two servers with different session IDs and indexes.

Corresponding IDs must refer to the same session. Corresponding indexes must be ordered the same way
on both servers, across all responses.
"""

import json
import re
from bisect import bisect_left

from tests.tools.differential.operations import Memory, Operation
from tests.tools.differential.wire import Reply

IGNORED_HEADERS = frozenset(
    {"date", "server", "connection", "keep-alive", "vary", "content-length", "transfer-encoding"}
) | frozenset(
    {"etag", "cache-control", "x-accel-buffering"}
    | {f"x-kvorum-{name}" for name in ("consistency", "index", "outcome", "reason", "skipped")}
    | {"x-kvorum-expires"}
)
"""Headers to ignore: irrelevant ones and kvorum's extensions (see docs/reference/http-api.md)."""
RAW_CONTENT_TYPES = ("text/plain", "text/plain; charset=utf-8")
"""A raw value's content type in Consul and in kvorum, which is an intentional difference."""

_UUID = re.compile(rb"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_INDEXED = re.compile(rb'("(?:Create|Modify)Index": ?|current modify index )([0-9]+)')
_ECHOED = re.compile(rb"Conflicting flags|current modify index")


INSIDE_DELETED = "X-Consul-Index inside of a deleted prefix: "


class Order:
    """The index pairs seen so far, which both servers must order the same way."""

    def __init__(self) -> None:
        self._left: list[int] = []
        self._right: list[int] = []

    def add(self, left: int, right: int, *, keep: bool = True) -> str:
        """Check an index pair against the earlier ones.

        :param keep: whether to check later pairs against this one, too.
        :returns: a description of the conflict, or an empty string if there is none.
        """
        at = bisect_left(self._left, left)
        if at < len(self._left) and self._left[at] == left:
            return (
                ""
                if self._right[at] == right
                else f"index {left} was {self._right[at]} there before, now {right}"
            )
        if at and self._right[at - 1] >= right:
            return (
                f"index {left} is newer than {self._left[at - 1]}, but {right} there is not newer"
                f" than {self._right[at - 1]}"
            )
        if at < len(self._right) and self._right[at] <= right:
            return (
                f"index {left} is older than {self._left[at]}, but {right} there is not older than"
                f" {self._right[at]}"
            )
        if keep:
            self._left.insert(at, left)
            self._right.insert(at, right)
        return ""


def compare(
    operation: Operation,
    memories: tuple[Memory, Memory],
    replies: tuple[Reply, Reply],
    order: Order,
) -> list[str]:
    """Return the differences between Consul's response (first) and kvorum's."""
    left, right = replies
    if left.status != right.status:
        return [
            f"status: {left.status} {left.body[:300]!r}, but {right.status} {right.body[:300]!r}"
        ]
    found = _headers(left, right)
    shown = [
        _body(operation, memory, reply) for memory, reply in zip(memories, replies, strict=True)
    ]
    (left_body, left_indexes), (right_body, right_indexes) = shown
    if left_body != right_body:
        return [*found, f"body: {_cut(left_body, right_body)}"]
    if len(left_indexes) != len(right_indexes):
        return [*found, f"{len(left_indexes)} indexes, but {len(right_indexes)}"]
    pairs = list(zip(left_indexes, right_indexes, strict=True))
    found += [
        message
        for left_index, right_index in pairs
        if (message := order.add(left_index, right_index))
    ]
    if "x-consul-index" in left.headers and "x-consul-index" in right.headers:
        whole = not memories[0].is_inside_deleted(operation)
        message = order.add(
            int(left.headers["x-consul-index"]), int(right.headers["x-consul-index"]), keep=whole
        )
        found += (
            [(INSIDE_DELETED if not whole else "X-Consul-Index: ") + message] if message else []
        )
    return found


def _headers(left: Reply, right: Reply) -> list[str]:
    found = []
    for name in sorted((left.headers.keys() | right.headers.keys()) - IGNORED_HEADERS):
        left_value, right_value = left.headers.get(name), right.headers.get(name)
        if (left_value, right_value) == RAW_CONTENT_TYPES:
            continue
        if left_value != right_value and (
            name != "x-consul-index" or left_value is None or right_value is None
        ):
            found.append(f"header {name}: {left_value!r}, but {right_value!r}")
    return found


def _body(operation: Operation, memory: Memory, reply: Reply) -> tuple[bytes, list[int]]:
    """Return a body with server-specific values normalized, and the indexes it contained."""
    body = reply.body
    if _ECHOED.search(body):
        for number, reference in memory.resolved.items():
            body = re.sub(rb"(=|!= )%b\b" % number.encode(), rb"\1" + reference.encode(), body)
    indexes: list[int] = []

    def collect(match: re.Match[bytes]) -> bytes:
        indexes.append(int(match[2]))
        return match[1] + b"#"

    known = {session.encode(): b"<S%d>" % number for number, session in enumerate(memory.sessions)}
    if (
        operation.target.startswith(("/v1/session/list", "/v1/session/node/"))
        and body.startswith(b"[")
        and reply.status == 200
    ):
        body = _sorted(body, known)
    body = _UUID.sub(lambda match: known.get(match[0], match[0]), body)
    return _INDEXED.sub(collect, body), indexes


def _sorted(body: bytes, known: dict[bytes, bytes]) -> bytes:
    """Sort sessions by creation order, since each server lists them by random ID."""
    entries = json.loads(body)
    ids = [entry["ID"] for entry in entries]
    if ids != sorted(ids):
        return b"the sessions are not in the order of their ids"
    entries.sort(key=lambda entry: known.get(entry["ID"].encode(), b"unknown"))
    return json.dumps(entries).encode() + (b" and a line" if body.endswith(b"\n") else b"")


def _cut(left: bytes, right: bytes) -> str:
    """Excerpt both values, starting just before their first difference."""
    at = next(
        (
            number
            for number, (left_byte, right_byte) in enumerate(zip(left, right, strict=False))
            if left_byte != right_byte
        ),
        min(len(left), len(right)),
    )
    start = max(0, at - 60)
    return f"{left[start : start + 300]!r}, but {right[start : start + 300]!r}"
