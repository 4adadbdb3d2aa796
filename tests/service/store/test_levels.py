"""A state's feature level determines its tables, digest, and snapshots."""

from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from service.domain.commands import FireEvent, KvPut, RaiseLevel
from service.domain.levels import BASELINE, FEATURE_LEVEL
from service.errors import StateUnreadable
from service.features.events import rows as event_rows
from service.features.state import REGISTRY
from service.store import file_format
from service.store.disk import schema
from service.store.machine import KvMachine
from tests.support.state_node import Node, entry


def picture_of(node: Node) -> Callable[[int], bytes]:
    """Return a function that reads a node's Raft snapshot in chunks."""
    picture = bytearray()
    capture = node.machine.capture()
    capture.write(picture.extend)
    capture.close()

    def read(size: int) -> bytes:
        piece = bytes(picture[:size])
        del picture[:size]
        return piece

    return read


def hand_over(source: Node, target: Node) -> None:
    """Install one node's Raft snapshot on another."""
    target.machine.restore(*source.machine.applied(), picture_of(source))


@pytest.mark.gate
@pytest.mark.parametrize("initial_level", [BASELINE])
def test_feature_level_rises_and_never_falls(make_node: Callable[[str], Node]) -> None:
    node = make_node("node")
    other = make_node("other")
    assert node.machine.level == BASELINE
    node.apply(KvPut(b"k", b"v"), RaiseLevel(FEATURE_LEVEL), KvPut(b"l", b"v"))
    other.apply(KvPut(b"k", b"v"), None, KvPut(b"l", b"v"))
    assert node.machine.digest() != other.machine.digest()
    assert node.reader.get(b"l").applied == 3
    before = node.machine.digest().sha256
    node.apply(RaiseLevel(FEATURE_LEVEL), RaiseLevel(BASELINE))
    assert node.machine.level == FEATURE_LEVEL
    node.close()
    node.machine = KvMachine(node.directory, REGISTRY)
    assert (node.machine.level, node.machine.applied_index) == (FEATURE_LEVEL, 5)
    assert node.machine.digest().sha256 != before


@pytest.mark.gate
@pytest.mark.parametrize("initial_level", [BASELINE])
def test_table_exists_only_from_its_feature_level_on(
    make_node: Callable[[str], Node], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Below that level, old and new versions must have identical files, digests, and snapshots."""
    with monkeypatch.context() as later:
        moved = [
            replace(definition, level=FEATURE_LEVEL) if definition.name == "events" else definition
            for definition in REGISTRY.tables
        ]
        later.setattr(REGISTRY, "tables", moved)
        node = make_node("node")
        behind = make_node("behind")
        names = {name for _, name, _, _ in schema.schema_text(node.machine._connection)}
        assert "kv" in names
        assert "events" not in names
        node.apply(KvPut(b"k", b"v"))
        assert node.reader.get(b"k").applied == 1
        hand_over(node, behind)
        assert behind.machine.digest() == node.machine.digest()
        node.apply(
            RaiseLevel(FEATURE_LEVEL), FireEvent("00000000-0000-0000-0000-000000000000", b"e")
        )
        assert node.reader.get(b"k").applied == 3
        assert [event.name for event in node.reader.tables(event_rows.read_all)[0]] == [b"e"]
        hand_over(node, behind)
        assert (behind.machine.level, behind.machine.digest()) == (
            FEATURE_LEVEL,
            node.machine.digest(),
        )
        early = make_node("early")
    with pytest.raises(StateUnreadable, match=f"doesn't match feature level {BASELINE}"):
        hand_over(early, behind)


@pytest.mark.parametrize("initial_level", [BASELINE])
def test_snapshot_with_an_unsupported_feature_level_is_refused(
    make_node: Callable[[str], Node], monkeypatch: pytest.MonkeyPatch
) -> None:
    node = make_node("node")
    old = make_node("old")
    node.apply(RaiseLevel(FEATURE_LEVEL))
    old.apply(KvPut(b"k", b"v"))
    picture = picture_of(node)
    monkeypatch.setattr(file_format, "FEATURE_LEVEL", FEATURE_LEVEL - 1)
    with pytest.raises(
        StateUnreadable,
        match=f"needs level {FEATURE_LEVEL}, but .* only supports levels up to {FEATURE_LEVEL - 1}",
    ):
        old.machine.restore(1, 1, picture)
    assert old.reader.get(b"k").applied == 1


def test_fixtures_start_with_the_state_of_a_new_cluster(node: Node, tmp_path: Path) -> None:
    """The template that tests copy must match what a real cluster's first entry produces."""
    node.apply(None)
    with closing(KvMachine(tmp_path, REGISTRY, initial_level=None)) as real:
        real.apply([(1, 1, entry(RaiseLevel(FEATURE_LEVEL)))])
        assert (node.machine.level, node.machine.digest()) == (FEATURE_LEVEL, real.digest())
