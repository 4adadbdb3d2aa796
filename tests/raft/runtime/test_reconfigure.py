"""Tests for changing settings on a running server."""

import asyncio
from dataclasses import replace

import pytest

from raft import ConfigInvalid, NotLeader
from raft.config import MIB, RELOADABLE, SETTINGS
from raft.testing.servers import FAST_CONFIG, Servers, until


async def test_settings_change_while_the_server_runs() -> None:
    async with Servers("abc") as servers:
        leader = await servers.wait_for_leader()
        follower = next(name for name in "abc" if name != leader)
        assert servers[leader].reconfigure(FAST_CONFIG) == ()
        changed = replace(
            FAST_CONFIG,
            snapshot_threshold_entries=10,
            trailing_entries=3,
            proposal_timeout_ms=200,
            forwarding=0,
        )
        for name in "abc":
            assert set(servers[name].reconfigure(changed)) == {
                "snapshot_threshold_entries",
                "trailing_entries",
                "proposal_timeout_ms",
                "forwarding",
            }
        with pytest.raises(NotLeader):
            await servers[follower].propose([b"x"])
        await asyncio.gather(
            *(servers[leader].propose([b"%d" % number], 20) for number in range(30))
        )
        await until(lambda: servers[leader].status().boundary_index > 0, "the log is compacted")


async def test_changing_a_setting_that_needs_a_restart_is_refused() -> None:
    async with Servers("a") as servers:
        await servers.wait_for_leader()
        wanted = replace(
            FAST_CONFIG,
            tick_ms=10,
            election_timeout_ms=200,
            forwarding=0,
            append_bytes_max=64 * MIB,
            inflight_bytes_max=64 * MIB,
        )
        with pytest.raises(ConfigInvalid) as raised:
            servers["a"].reconfigure(wanted)
        assert [problem.split()[0] for problem in raised.value.problems] == [
            "tick_ms",
            "election_timeout_ms",
        ]
        assert (
            "election_timeout_ms can't change from 100 to 200 while the node runs; it needs a"
            " restart" in str(raised.value)
        )
        assert servers["a"].driver.node.state.config is FAST_CONFIG


def test_the_list_of_reloadable_settings_names_only_defined_settings() -> None:
    assert {setting.name for setting in SETTINGS} > RELOADABLE


def test_the_append_size_cannot_be_raised_above_the_transport_limit() -> None:
    small = replace(FAST_CONFIG, uncommitted_bytes_max=2 * MIB)
    assert small.changed_settings(replace(small, append_bytes_max=2 * MIB)) == ("append_bytes_max",)
    with pytest.raises(
        ConfigInvalid,
        match="append_bytes_max 3145728 can't rise above uncommitted_bytes_max 2097152",
    ):
        small.changed_settings(replace(small, append_bytes_max=3 * MIB))
