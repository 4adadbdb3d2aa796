"""Tests for the fuzzer's input generation, failure detection, and minimization."""

import os
import signal
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Self, get_args

import pytest

from raft.errors import MessageRejected
from raft.transport.codec import decode as decode_messages
from raft.transport.http_server import MESSAGES_PATH
from service.domain.codec import decode, stamp
from service.domain.commands import Command
from service.errors import CommandInvalid, CommandUnknown
from tests.tools.fuzz import commands, peers
from tests.tools.fuzz.checker import InvariantViolation
from tests.tools.fuzz.cluster import FuzzCluster
from tests.tools.fuzz.growth import BYTES_MAX, ResourceSample, grown
from tests.tools.fuzz.inputs import (
    CLUSTER_ID,
    HTTP,
    KINDS,
    LEADER_ID,
    NODE_IDS,
    TERM,
    Facts,
    Input,
    SavedFailure,
    read,
)
from tests.tools.fuzz.minimize import smallest
from tests.tools.fuzz.run import Plan, batch
from tests.tools.fuzz.values import FAR

pytestmark = pytest.mark.slow


def plan(seed: int) -> Plan:
    """Return a plan that includes every kind of input."""
    return Plan(seed, 0, 0, KINDS, Path())


def test_a_seed_gives_the_same_batch() -> None:
    for number in (0, 3):
        first = batch(plan(1), number, 500)
        assert first == batch(plan(1), number, 500)
        assert first != batch(plan(2), number, 500)
        assert len({input_.kind for input_ in first}) == 3


def test_fuzzer_generates_every_command_class() -> None:
    """Every command class is generated in a decodable form, alongside many malformed commands."""
    rng = Random(1)
    found = set()
    refused = 0
    for _ in range(10_000):
        for input_ in commands.make(rng):
            try:
                found.add(type(decode(stamp(input_.data, 1))[1]))
            except (CommandInvalid, CommandUnknown, RecursionError):
                refused += 1
    assert found | {commands.CheckState} == set(get_args(Command))
    assert refused > 400


def test_fuzzed_peer_messages_have_impossible_terms_or_indexes() -> None:
    rng = Random(1)
    taken = 0
    for _ in range(2_000):
        (input_,) = peers.make(rng)
        head, _, body = input_.data.partition(b"\r\n\r\n")
        if MESSAGES_PATH.encode() not in head:
            continue
        try:
            found = decode_messages(body, CLUSTER_ID, NODE_IDS[input_.node], peers.BODY_BYTES_MAX)
        except MessageRejected:
            continue
        taken += 1
        assert any(str(far) in repr(found) for far in FAR), found
    assert taken > 200


def test_placeholders_in_fuzz_input_are_filled_with_real_ids_term_and_index() -> None:
    ids = tuple(f"{number}" * 36 for number in range(3))
    facts = Facts("c" * 36, ids, leader=2, term=7, last_index=99)
    data = f"{CLUSTER_ID} {LEADER_ID} {NODE_IDS[0]} ##".encode() + TERM.to_bytes(8, "big")
    expected = f"{'c' * 36} {ids[2]} {ids[0]} ##".encode() + (7).to_bytes(8, "big")
    assert facts.fill(data) == expected
    assert len(data) == len(expected)


def test_saved_inputs_are_read_back_unchanged(tmp_path: Path) -> None:
    kept = SavedFailure("why\n", acl=True, inputs=batch(plan(3), 0, 200))
    kept.write(tmp_path / "kept.json")
    assert read(tmp_path / "kept.json") == kept


class FakeRunner:
    """A fake cluster runner that fails when a specific set of inputs is present."""

    def __init__(self, *needed: Input) -> None:
        self._needed = needed

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def breaks(self, inputs: Sequence[Input]) -> bool:
        """See :class:`tests.tools.fuzz.minimize.Reproducer`."""
        return all(input_ in inputs for input_ in self._needed)


@pytest.mark.parametrize("places", [(700,), (3,), (10, 900)])
def test_failing_inputs_are_minimized(places: tuple[int, ...]) -> None:
    """One or two failing inputs are isolated from a thousand, whether or not they were sent
    last.
    """
    inputs = [Input(HTTP, 0, b"%d" % number) for number in range(1_000)]
    needed = [inputs[place] for place in places]
    assert smallest(inputs[-100:], inputs, FakeRunner(*needed)) == needed


def test_memory_and_file_growth_is_reported() -> None:
    """Brief spikes are ignored."""
    steady = [{"n1's agent": ResourceSample(BYTES_MAX, 20)}] * 10
    assert grown(steady) == ""
    assert grown([*steady, {"n1's agent": ResourceSample(9 * BYTES_MAX, 900)}]) == ""
    for more in (ResourceSample(3 * BYTES_MAX, 20), ResourceSample(BYTES_MAX, 900)):
        assert "n1's agent" in grown([*steady, {"n1's agent": more}, {"n1's agent": more}])


@pytest.mark.processes
@pytest.mark.timeout(180)
def test_the_fuzzer_reports_a_node_whose_agent_process_has_died() -> None:
    """Harmless inputs pass, and the failure identifies the node."""
    with FuzzCluster(acl=False) as field:
        field.take(batch(plan(4), 0, 200))
        os.kill(field.cluster.nodes[1].agent_pid(), signal.SIGKILL)
        with pytest.raises(InvariantViolation, match=r"n2 has lost its .*agent"):
            field.take(batch(plan(4), 1, 200))
