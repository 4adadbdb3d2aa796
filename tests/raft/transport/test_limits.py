"""Tests for deriving transport limits from the Raft settings."""

from dataclasses import replace

import pytest

from raft.config import MIB, RaftConfig
from raft.core.messages import ProposeRequest
from raft.core.model import Entry, EntryKind
from raft.testing.scripts.cluster import append_request
from raft.transport.codec import decode, encode
from raft.transport.limits import HttpLimits

INDEX = 2**61


def test_the_default_limits_match_the_default_raft_settings() -> None:
    assert HttpLimits.for_config(RaftConfig()) == HttpLimits()


def test_transport_timeouts_scale_with_the_raft_timeouts() -> None:
    slow = HttpLimits.for_config(
        RaftConfig(tick_ms=200, heartbeat_ms=1_000, election_timeout_ms=5_000)
    )
    base = HttpLimits()
    for lane, lane_base in ((slow.control, base.control), (slow.bulk, base.bulk)):
        assert lane.request_seconds == 10 * lane_base.request_seconds
        assert lane.redial_seconds_min == 10 * lane_base.redial_seconds_min
        assert lane.redial_seconds_max == 10 * lane_base.redial_seconds_max
    assert slow.connect_seconds == 10 * base.connect_seconds
    assert slow.sweep_seconds == 10 * base.sweep_seconds


@pytest.mark.gate
def test_the_largest_allowed_messages_fit_into_a_body() -> None:
    config = RaftConfig(
        append_bytes_max=2 * MIB,
        inflight_bytes_max=2 * MIB,
        proposal_bytes_max=3 * MIB,
        uncommitted_bytes_max=3 * MIB,
        snapshot_threshold_entries=20_000,
    )
    limit = HttpLimits.for_config(config).body_bytes_max
    size = config.append_bytes_max // config.snapshot_threshold_entries
    entries = tuple(
        Entry(INDEX + number, INDEX, EntryKind.COMMAND, bytes(size))
        for number in range(config.snapshot_threshold_entries)
    )
    largest = (Entry(INDEX, INDEX, EntryKind.COMMAND, bytes(config.proposal_bytes_max)),)
    for message in (
        append_request("a", "b", INDEX, INDEX - 1, INDEX, entries, INDEX),
        append_request("a", "b", INDEX, INDEX - 1, INDEX, largest, INDEX),
        ProposeRequest("a", "b", INDEX, INDEX, tuple(bytes(3) for _ in range(MIB))),
    ):
        assert decode(encode("c" * 36, [message]), "c" * 36, "b", limit) == (message,)


def test_the_send_queue_has_room_for_two_appends_of_the_maximum_size() -> None:
    config = replace(RaftConfig(), append_bytes_max=64 * MIB, inflight_bytes_max=64 * MIB)
    limits = HttpLimits.for_config(config)
    assert limits.bulk.queue_bytes_max >= 2 * config.append_bytes_max
