"""Fuzz inputs and their file format.

A cluster's IDs, term, and last index differ between runs. Generators emit fixed-length placeholders
for them, so a saved input works with any cluster.
"""

import json
import re
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

HTTP = "http"
ARCHIVE = "archive"
COMMAND = "command"
PEER = "peer"
KINDS = (HTTP, ARCHIVE, COMMAND, PEER)

NODES = 3
LEADER = -1
"""A node number that selects whichever node is the leader when the input is sent."""


def _id(name: str) -> str:
    """Return a 36-character ID placeholder."""
    return f"##{name:-<32}##"


CLUSTER_ID = _id("cluster")
LEADER_ID = _id("leader")
NODE_IDS = tuple(_id(f"node-{number}") for number in range(NODES))
TERM, NEXT = (int.from_bytes(name, "big") for name in (b"##term##", b"##next##"))
"""Eight-byte MessagePack placeholders for the term and for an index just past the log's end."""
INDEX_DIGITS = "##digs##"
"""The placeholder for the last index in a URL."""
_STAND_IN = re.compile(rb"##(?:[a-z]{4}|[a-z0-9-]{32})##")


class Input(NamedTuple):
    """A single fuzz input.

    :param kind: one of :data:`KINDS`.
    :param node: the target node's number, or :data:`LEADER`.
    :param data: a raw HTTP request, or an encoded command to propose.
    :param alone: whether to close the connection afterward, since the request may be incomplete.
    """

    kind: str
    node: int
    data: bytes
    alone: bool = False


class Facts(NamedTuple):
    """A running cluster's values for the placeholders."""

    cluster_id: str
    node_ids: tuple[str, ...]
    leader: int
    term: int
    last_index: int

    def fill(self, data: bytes) -> bytes:
        """Replace the placeholders with this cluster's values."""
        if b"##" not in data:
            return data
        names = {CLUSTER_ID: self.cluster_id, LEADER_ID: self.node_ids[self.leader]}
        names |= dict(zip(NODE_IDS, self.node_ids, strict=True))
        places = {name.encode(): value.encode() for name, value in names.items()}
        places |= {TERM.to_bytes(8, "big"): self.term.to_bytes(8, "big")}
        places |= {NEXT.to_bytes(8, "big"): (self.last_index + 1_000).to_bytes(8, "big")}
        places |= {INDEX_DIGITS.encode(): b"%08d" % self.last_index}
        return _STAND_IN.sub(lambda found: places.get(found[0], found[0]), data)


class SavedFailure(NamedTuple):
    """A saved set of inputs that reproduces a failure.

    :param told: a description of where the inputs came from and how they fail.
    :param acl: whether ACLs are enabled.
    """

    told: str
    acl: bool
    inputs: Sequence[Input]

    def write(self, path: Path) -> None:
        """Write a metadata line followed by one line per input."""
        lines: list[object] = [[self.told, self.acl]]
        lines += [
            [*input_[:2], input_.data.decode("latin-1"), input_.alone] for input_ in self.inputs
        ]
        path.write_text("".join(json.dumps(line) + "\n" for line in lines))


def read(path: Path) -> SavedFailure:
    """The inverse of :meth:`SavedFailure.write`."""
    (told, acl), *lines = map(json.loads, path.read_text().splitlines())
    inputs = [Input(kind, node, data.encode("latin-1"), alone) for kind, node, data, alone in lines]
    return SavedFailure(told, acl, inputs)
