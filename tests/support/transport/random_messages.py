"""Hypothesis strategies for valid Raft messages."""

from dataclasses import fields
from typing import Any, get_type_hints

from hypothesis import strategies as st

from raft.core.messages import LEASE_MS_MAX, AppendRequest, InstallSnapshot, Message, PositionNotice
from raft.core.model import NUMBER_MAX, Boundary, Configuration, Entry, EntryKind, Member, Position
from raft.transport.codec import KINDS

CLUSTER = "cluster-1"
SENDER = "n1"
TO = "n2"
counted = st.integers(0, NUMBER_MAX - 1)
numbers = st.integers(0, 2**63 - 1)
names = st.text(min_size=1, max_size=12)
payloads = st.binary(max_size=200)


@st.composite
def configurations(draw: st.DrawFn) -> Configuration:
    """Generate configurations with unique member IDs."""
    ids = draw(st.lists(names, unique=True, max_size=6))
    members = tuple(
        Member(name, draw(st.text(max_size=5)), draw(st.text(max_size=20))) for name in ids
    )
    cut = draw(st.integers(0, len(members)))
    return Configuration(
        voters=members[:cut], learners=members[cut:], outgoing=members[: draw(st.integers(0, cut))]
    )


@st.composite
def append_requests(draw: st.DrawFn) -> AppendRequest:
    """Generate append requests with consecutive indexes and nondecreasing terms."""
    previous_index, previous_term = draw(st.integers(0, 2**40)), draw(st.integers(0, 5))
    terms = sorted(draw(st.lists(st.integers(max(previous_term, 1), 9), max_size=8)))
    entries = tuple(
        Entry(previous_index + 1 + place, term, draw(st.sampled_from(EntryKind)), draw(payloads))
        for place, term in enumerate(terms)
    )
    return AppendRequest(
        SENDER,
        TO,
        draw(st.integers(9, NUMBER_MAX - 1)),
        previous_index,
        previous_term,
        entries,
        draw(counted),
        draw(st.tuples(*[st.none() | numbers for _ in entries])),
    )


@st.composite
def install_snapshots(draw: st.DrawFn) -> InstallSnapshot:
    """Generate snapshot messages with arbitrary configurations."""
    boundary = Boundary(
        draw(st.integers(1, NUMBER_MAX - 1)),
        draw(st.integers(1, NUMBER_MAX - 1)),
        draw(configurations()),
    )
    return InstallSnapshot(SENDER, TO, draw(st.integers(boundary.term, NUMBER_MAX - 1)), boundary)


@st.composite
def position_notices(draw: st.DrawFn) -> PositionNotice:
    """Generate position notices whose terms don't exceed the sender's."""
    positions = draw(st.lists(st.builds(Position, names, counted, counted), max_size=5))
    term = max((position.term for position in positions), default=0)
    return PositionNotice(SENDER, TO, draw(st.integers(term, NUMBER_MAX - 1)), tuple(positions))


def plain(message_class: type[Message]) -> st.SearchStrategy[Message]:
    """Return a strategy for a message class whose fields are independent."""
    by_type: dict[Any, st.SearchStrategy[Any]] = {
        int: counted,
        bool: st.booleans(),
        str: st.text(),
        tuple[bytes, ...]: st.lists(payloads).map(tuple),
    }
    hints = get_type_hints(message_class)
    own = [field.name for field in fields(message_class) if field.name not in {"sender", "to"}]
    by_name = {"context": numbers, "lease_ms": st.integers(0, LEASE_MS_MAX)}
    columns = {name: by_name.get(name, by_type[hints[name]]) for name in own}
    return st.builds(message_class, sender=st.just(SENDER), to=st.just(TO), **columns)


special: dict[type[Message], st.SearchStrategy[Any]] = {
    AppendRequest: append_requests(),
    InstallSnapshot: install_snapshots(),
    PositionNotice: position_notices(),
}
messages = st.one_of(
    *(special[kind] if kind in special else plain(kind) for kind in KINDS.values())
)
