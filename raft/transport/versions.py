"""The versions of the protocol between nodes: the messages and fields of each version, and how two
nodes choose a common version.

When a node has connected to a peer, it first asks which versions the peer supports. The connection
then uses the highest version that both nodes support. A node that supports only version 1 responds
to :data:`VERSIONS_PATH` with status 404, and its peers then use version 1.

A new message, or a new field of a message, needs a new version. Increase :data:`PROTOCOL_VERSION`
and add the message or field to the tables below. A new field must be the last field of its class,
and needs a default. In a message from a peer with an older version, the field is missing, and the
decoder sets it to the default. So the default must be right for such peers.
"""

from http import HTTPStatus

from raft.core.messages import (
    Message,
    PositionNotice,
    PositionRequest,
    PositionResponse,
    TimeoutNow,
)

PROTOCOL_VERSION = 3
"""The newest version that this code knows."""
VERSIONS = (1, 2, PROTOCOL_VERSION)
"""All versions that this code can read and write."""
VERSIONS_PATH = "/raft/versions"
"""The path at which a node reports its versions. The path and the format of the response must never
change, because nodes of all versions use them.
"""

MESSAGES_SINCE: dict[type[Message], int] = {
    PositionNotice: 2,
    PositionRequest: 2,
    PositionResponse: 2,
}
"""The version that added a message. All other messages have existed since version 1."""
FIELDS_SINCE: dict[type[Message], dict[str, int]] = {
    TimeoutNow: {"round": 2},
    PositionResponse: {"commit_index": 3, "commit_term": 3},
}
"""The version that added a field to an existing message."""


def knows(version: int, message_class: type[Message]) -> bool:
    """Whether a message class exists in a protocol version."""
    return MESSAGES_SINCE.get(message_class, 1) <= version


def knows_field(version: int, message_class: type[Message], name: str) -> bool:
    """Whether a message class has this field in a protocol version. The class itself must exist in
    this version.
    """
    return FIELDS_SINCE.get(message_class, {}).get(name, 1) <= version


def answer_versions() -> bytes:
    """The response that lists this node's protocol versions, as numbers separated by spaces."""
    return b" ".join(b"%d" % version for version in VERSIONS)


def common_version(status: int, response: bytes) -> int:
    """Return the highest protocol version that both this node and a peer support.

    :param status: the status of the peer's response at :data:`VERSIONS_PATH`.
    :param response: the body of this response.
    :raises ConnectionError: when the nodes have no version in common, or when the peer did not
        report its versions.
    """
    theirs = b"1" if status == HTTPStatus.NOT_FOUND else response[:200]
    text = theirs.decode("utf-8", "replace")
    if status not in {HTTPStatus.OK, HTTPStatus.NOT_FOUND}:
        raise ConnectionError(
            f"instead of its protocol versions, the peer sent status {status}: {text}"
        )
    common = [version for version in VERSIONS if b"%d" % version in theirs.split()]
    if not common:
        ours = answer_versions().decode()
        raise ConnectionError(f"the peer knows protocol versions {text!r}; this node has {ours!r}")
    return max(common)
