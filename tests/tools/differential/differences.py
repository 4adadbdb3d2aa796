"""Intentional differences from Consul. Any other difference fails the test.

They're published in ``docs/reference/consul-compatibility.md``.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from tests.tools.differential.compare import INSIDE_DELETED
from tests.tools.differential.operations import Operation
from tests.tools.differential.wire import Reply

Replies = tuple[Reply, Reply]
Messages = Sequence[str]


@dataclass(frozen=True, slots=True)
class Difference:
    """An intentional difference.

    :ivar name: the label used in the results.
    :ivar consul: what Consul does.
    :ivar kvorum: what kvorum does instead.
    :ivar reason: the rationale.
    :ivar ends: whether the servers' data diverges, so the sequence has to stop.
    """

    name: str
    consul: str
    kvorum: str
    reason: str
    applies: Callable[[Operation, Replies, Messages], bool]
    ends: bool = False


PANIC = "Consul panic"
UNKNOWN_PATH = b"Unknown path."
_CLIENT_PARAMETERS = {"dc", "ns", "partition", "token", "stale", "consistent", "wait", "cas"}


def _never(_operation: Operation, _replies: Replies, _messages: Messages) -> bool:
    return False


def _inside_deleted(_operation: Operation, _replies: Replies, messages: Messages) -> bool:
    return len(messages) == 1 and messages[0].startswith(INSIDE_DELETED)


def _head_with_a_body(operation: Operation, _replies: Replies, _messages: Messages) -> bool:
    return operation.method == "HEAD" and operation.body is not None


def _two_mistakes(_operation: Operation, replies: Replies, _messages: Messages) -> bool:
    texts = {reply.body for reply in replies}
    return (
        replies[1].status == 400
        and len(texts) == 2
        and texts - {b"Invalid index", b"Invalid wait time"} == {b"Invalid Cache-Control header."}
    )


def _star(operation: Operation, replies: Replies, _messages: Messages) -> bool:
    return operation.target.startswith("*") and replies[0].status == replies[1].status == 400


def _with_reason(_operation: Operation, replies: Replies, _messages: Messages) -> bool:
    consul, kvorum = replies
    is_bare = (consul.status, consul.body) in {(400, b"400 Bad Request"), (500, b"")}
    reasons = b"400 Bad Request: ", b"The query has a %"
    return is_bare and kvorum.status == consul.status and kvorum.body.startswith(reasons)


def _with_hint(operation: Operation, replies: Replies, messages: Messages) -> bool:
    consul, kvorum = replies
    if not all(message.startswith(("body", "header content-")) for message in messages):
        return False
    if consul.status == 404:
        # Unlike a missing key, an unknown path has no index.
        is_unknown_path = not consul.body and "x-consul-index" not in consul.headers
        has_hint = operation.method == "HEAD" or kvorum.body.startswith(UNKNOWN_PATH)
        return is_unknown_path and has_hint
    gets_hint = consul.body in {b"Missing key name", b"method POST not allowed"}
    return gets_hint and kvorum.body.startswith(consul.body + b"; ")


def _null_operation(operation: Operation, replies: Replies, _messages: Messages) -> bool:
    return replies[0].status == 0 and replies[1].status > 0 and b"null" in (operation.body or b"")


def _redirected_write(operation: Operation, replies: Replies, _messages: Messages) -> bool:
    consul, kvorum = replies
    is_write = operation.method not in {"GET", "HEAD", "OPTIONS"}
    return is_write and (consul.status, kvorum.status) == (301, 400)


def _unknown_parameter(operation: Operation, replies: Replies, _messages: Messages) -> bool:
    return operation.method in {"PUT", "DELETE"} and rejects_made_up_parameter(replies[1].body)


def rejects_made_up_parameter(body: bytes) -> bool:
    """Return whether an error is about an unknown parameter that no real client sends."""
    match = re.match(rb'Unknown parameter "(.*?)"', body)
    return match is not None and match[1].decode() not in _CLIENT_PARAMETERS


def _scope(_operation: Operation, replies: Replies, _messages: Messages) -> bool:
    return any(reply.body.endswith(b"a Consul Enterprise feature") for reply in replies)


DIFFERENCES: tuple[Difference, ...] = (
    Difference(
        "write to a malformed path",
        "Redirects to the normalized path.",
        "Returns 400.",
        "Following the redirect [can destroy data](#safer-writes).",
        _redirected_write,
    ),
    Difference(
        "unknown parameter in a key write",
        "Ignores the parameter.",
        "Returns 400.",
        "Ignoring it [can destroy data](#safer-writes).",
        _unknown_parameter,
        ends=True,
    ),
    Difference(
        "namespace or partition",
        "Rejects every namespace on some endpoints, and ignores it on others. Ignores partitions.",
        "Accepts `default`, and returns 400 for any other name.",
        "Ignoring it [can destroy data](#safer-writes).",
        _scope,
        ends=True,
    ),
    Difference(
        "index of a deleted prefix",
        "Once every key under a prefix is deleted, listing it returns the store-wide"
        " `X-Consul-Index`, which changes on every write and can be lower than in an earlier"
        " response.",
        "Returns the index of the deletion.",
        "Blocking queries should wake for the deletion, but not for unrelated writes.",
        _inside_deleted,
    ),
    Difference(
        PANIC,
        "Some writes crash the server with `panic: close of closed channel`. The server crashes"
        " again on every restart as it replays its log.",
        "Keeps running.",
        "A request should never crash a node. The test resets both servers when this happens.",
        _never,  # detected from the process, not from a response
        ends=True,
    ),
    Difference(
        "HEAD with a body",
        "Returns 400.",
        "Ignores the body.",
        "The body is harmless.",
        _head_with_a_body,
    ),
    Difference(
        "`null` transaction operation",
        "The handler panics, and the connection closes without a response.",
        "Ignores the operation, as it does for `{}`.",
        "Every request gets a response.",
        _null_operation,
    ),
    Difference(
        "two errors in one request",
        "An invalid `Cache-Control` is reported before an invalid `index` or `wait`.",
        "An invalid `index` or `wait` is reported before an invalid `Cache-Control`.",
        "The client has to fix both errors either way.",
        _two_mistakes,
    ),
    Difference(
        "target `*`",
        "400 without a body for methods other than OPTIONS",
        "400 with the reason in the body",
        "The HTTP parser rejects the request before routing it.",
        _star,
    ),
    Difference(
        "malformed request",
        "400 without a reason, or 500 without a body for an invalid escape in the query",
        "The same status, with the reason in the body",
        "An explanation makes the request easier to fix.",
        _with_reason,
    ),
    Difference(
        "unknown path, read without a key, or POST to a key",
        "404 without a body, `Missing key name`, or `method POST not allowed`",
        "The same status and text, followed by a hint",
        "These are common mistakes, and an empty 404 looks like a missing key.",
        _with_hint,
    ),
)


def named(operation: Operation, replies: Replies, messages: Messages) -> Difference | None:
    """The intended difference that explains these responses, or None."""
    return next(
        (
            difference
            for difference in DIFFERENCES
            if difference.applies(operation, replies, messages)
        ),
        None,
    )
