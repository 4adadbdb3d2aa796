"""Bit flips in state files are either detected before use or harmless."""

from __future__ import annotations

import random
import shutil
from collections import Counter
from contextlib import closing
from functools import cache
from typing import TYPE_CHECKING, NamedTuple

import pytest

from service.domain.codec import encode, stamp
from service.domain.commands import Command, KvDelete, KvDeleteTree, KvPut, ReapTombstones
from service.errors import StateFileCorrupt, StateUnreadable
from service.store.disk.digest import Digest
from service.store.machine import KvMachine
from service.store.reader import Reader
from tests.support.state_node import open_machine

if TYPE_CHECKING:
    from pathlib import Path

SEED = 20_261_121
FLIPS = 120
ENTRIES = 600
KEYS = 160
PREFIXES = (b"", b"key/", b"key/1", b"none/")


class ReadResults(NamedTuple):
    """The results of every kind of read."""

    digest: Digest
    keys: list[object]
    listings: list[object]


def _command(index: int, chosen: random.Random) -> Command:
    key = b"key/%d/%d" % (chosen.randrange(4), chosen.randrange(KEYS // 4))
    draw = chosen.random()
    if draw < 0.08:
        return KvDelete(key)
    if draw < 0.085:
        return KvDeleteTree(key[:7])
    if draw < 0.09:
        return ReapTombstones(index - 100)
    return KvPut(
        key, chosen.randbytes(chosen.choice((0, 10, 120, 1_000, 6_000))), chosen.randrange(1 << 64)
    )


@cache
def entries() -> list[tuple[int, int, bytes]]:
    """Return a deterministic sequence of log entries."""
    chosen = random.Random(SEED)
    return [
        (index, 1, stamp(encode(_command(index, chosen)), index)) for index in range(1, ENTRIES + 1)
    ]


def answers(directory: Path, machine: KvMachine) -> ReadResults:
    """Read every key ever written, each kind of listing, and the digest."""
    with closing(Reader(directory)) as reader:
        keys: list[object] = [
            reader.get(b"key/%d/%d" % (group, number))
            for group in range(4)
            for number in range(KEYS // 4)
        ]
        listings: list[object] = [
            listed(prefix)
            for prefix in PREFIXES
            for listed in (reader.list, reader.keys, lambda p: reader.keys(p, b"/"))
        ]
    return ReadResults(machine.digest(), keys, listings)


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create the directory of a cleanly stopped node, which has no WAL."""
    directory = tmp_path_factory.mktemp("stopped")
    machine = open_machine(directory)
    for start in range(0, ENTRIES, 50):
        machine.apply(entries()[start : start + 50])
    machine.close()
    assert {path.name for path in directory.iterdir()} == {
        "CURRENT",
        "state-1.db",
        "state-1.db-sums",
    }
    return directory


@pytest.fixture(scope="module", params=["moved", "waiting", "never"])
def killed(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Path:
    """Create the directory of a killed node, with or without a checkpoint of its WAL."""
    directory = tmp_path_factory.mktemp("killed")
    machine = open_machine(directory)
    for start in range(0, ENTRIES, 50):
        machine.apply(entries()[start : start + 50])
        if request.param != "never" and start == ENTRIES // 2:
            machine.checkpoint()
    if request.param == "moved":
        machine.checkpoint()
    image = tmp_path_factory.mktemp("image")
    for name in ("CURRENT", "state-1.db", "state-1.db-wal", "state-1.db-sums"):
        shutil.copy(directory / name, image / name)
    machine.close()
    return image


def flipped(content: bytes, bit: int) -> bytes:
    """Return the content with one bit flipped."""
    changed = bytearray(content)
    changed[bit // 8] ^= 1 << bit % 8
    return bytes(changed)


def look(directory: Path, sound: ReadResults) -> str:
    """Open the state and classify it as rejected, correct, or correct after log replay."""
    try:
        machine = open_machine(directory)
    except StateFileCorrupt:
        return "detected"
    except StateUnreadable:
        return "refused"
    with closing(machine):
        applied, _ = machine.applied()
        machine.apply(entries()[applied:])
        return (
            ("same" if applied == ENTRIES else "earlier, log replayed")
            if answers(directory, machine) == sound
            else "WRONG"
        )


def strike(directory: Path, name: str, count: int, workplace: Path) -> Counter[str]:
    """Flip one bit at a time, starting from an intact copy each time."""
    with closing(open_machine(shutil.copytree(directory, workplace / "sound"))) as machine:
        sound = answers(workplace / "sound", machine)
    chosen = random.Random(f"{SEED}/{name}")
    content = (directory / name).read_bytes()
    seen: Counter[str] = Counter()
    for _ in range(count):
        bit = chosen.randrange(len(content) * 8)
        shutil.rmtree(workplace / "damaged", ignore_errors=True)
        damaged = shutil.copytree(directory, workplace / "damaged")
        (damaged / name).write_bytes(flipped(content, bit))
        outcome = look(damaged, sound)
        assert outcome != "WRONG", f"bit {bit} of {name}, seed {SEED}"
        seen[outcome] += 1
    print(f"{name}: {dict(seen)} of {count} flips, seed {SEED}")  # noqa: T201 - shown when the test fails, and with -s
    return seen


@pytest.mark.slow
@pytest.mark.parametrize("name", ["state-1.db", "state-1.db-sums"])
def test_any_bit_flip_in_a_closed_state_is_detected(
    stopped: Path, tmp_path: Path, name: str
) -> None:
    """This includes unused space and the checksum file."""
    assert strike(stopped, name, FLIPS, tmp_path) == Counter(detected=FLIPS)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["state-1.db", "state-1.db-wal", "state-1.db-sums"])
def test_bit_flip_with_a_wal_never_yields_a_wrong_state(
    killed: Path, tmp_path: Path, name: str
) -> None:
    """The state is either rejected or is an earlier version that log replay brings up to date."""
    seen = strike(killed, name, FLIPS // 6, tmp_path)
    assert not seen["refused"]
    if name == "state-1.db-sums":
        assert seen["detected"] == FLIPS // 6
