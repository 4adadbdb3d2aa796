"""An input: the bytes for one node, with placeholders.

The ids, the term and the last index of a cluster differ between runs. A generator writes
placeholders of the same length for them, so a saved input works with any cluster.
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
"""As a node's number: the one that leads when the input is sent."""


def _id(name: str) -> str:
    """A stand-in for an id, which has 36 characters."""
    return f"##{name:-<32}##"


CLUSTER_ID = _id("cluster")
LEADER_ID = _id("leader")
NODE_IDS = tuple(_id(f"node-{number}") for number in range(NODES))
TERM, NEXT = (int.from_bytes(name, "big") for name in (b"##term##", b"##next##"))
"""Numbers whose eight bytes in MessagePack are replaced; the last is a little beyond the log."""
INDEX_DIGITS = "##digs##"
"""The last index in a request's target."""
_STAND_IN = re.compile(rb"##(?:[a-z]{4}|[a-z0-9-]{32})##")


class Input(NamedTuple):
    """What is sent.

    :param kind: one of :data:`KINDS`.
    :param node: the number of the node that gets it, or :data:`LEADER`.
    :param data: a whole HTTP request; of a command, the bytes that are proposed.
    :param alone: whether the connection is closed after it: the data may be no whole request.
    """

    kind: str
    node: int
    data: bytes
    alone: bool = False


class Facts(NamedTuple):
    """What a running cluster puts in the place of the stand-ins."""

    cluster_id: str
    node_ids: tuple[str, ...]
    leader: int
    term: int
    last_index: int

    def fill(self, data: bytes) -> bytes:
        """The bytes as this cluster gets them."""
        if b"##" not in data:
            return data
        names = {CLUSTER_ID: self.cluster_id, LEADER_ID: self.node_ids[self.leader]}
        names |= dict(zip(NODE_IDS, self.node_ids, strict=True))
        places = {name.encode(): value.encode() for name, value in names.items()}
        places |= {TERM.to_bytes(8, "big"): self.term.to_bytes(8, "big")}
        places |= {NEXT.to_bytes(8, "big"): (self.last_index + 1_000).to_bytes(8, "big")}
        places |= {INDEX_DIGITS.encode(): b"%08d" % self.last_index}
        return _STAND_IN.sub(lambda found: places.get(found[0], found[0]), data)


class Kept(NamedTuple):
    """What a file holds that breaks a cluster.

    :param told: where it comes from and what it does, for people.
    :param acl: whether the cluster asks for tokens.
    """

    told: str
    acl: bool
    inputs: Sequence[Input]

    def write(self, path: Path) -> None:
        """Write the file: one line for each input, after one for the rest."""
        lines: list[object] = [[self.told, self.acl]]
        lines += [
            [*input_[:2], input_.data.decode("latin-1"), input_.alone] for input_ in self.inputs
        ]
        path.write_text("".join(json.dumps(line) + "\n" for line in lines))


def read(path: Path) -> Kept:
    """The inverse of :meth:`Kept.write`."""
    (told, acl), *lines = map(json.loads, path.read_text().splitlines())
    inputs = [Input(kind, node, data.encode("latin-1"), alone) for kind, node, data, alone in lines]
    return Kept(told, acl, inputs)
