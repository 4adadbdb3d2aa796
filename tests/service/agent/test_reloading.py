"""Settings reloads in the agent are atomic and serialized. These tests use a real Raft server."""

import asyncio
import json
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from raft.config import RaftConfig
from raft.testing.servers import Servers
from service.agent.reloading import SettingsReloader
from service.settings import Settings
from service.settings.reloadable import Sources
from tests.support.steady_loop import hide_process_pauses  # noqa: F401 - a fixture

BRISK = {"raft_tick_ms": 5, "raft_heartbeat_ms": 20, "raft_election_timeout_ms": 100}


class Agent:
    """An agent's settings and the change notifications that it has sent."""

    def __init__(self, file: Path, report: int | None = None) -> None:
        self.file = file
        self.write()
        self.sources = Sources(
            {}, {"KVORUM_NAME": "n1", "KVORUM_DATA_DIR": "/nowhere", "KVORUM_REDIS_URL": ""}, file
        )
        settings = self.sources.read()
        self.config = RaftConfig(**settings.raft_values)
        self.stopping = False
        self.reloading = SettingsReloader(
            self.sources, settings, self.config, report, lambda: self.stopping
        )
        self.told: list[Settings] = []
        self.reloading.listeners.append(self.told.append)

    def write(self, **values: object) -> None:
        """Write the settings file."""
        lines = [f"{name} = {json.dumps(value)}\n" for name, value in {**BRISK, **values}.items()]
        self.file.write_text("".join(lines))


@asynccontextmanager
async def single_node(
    file: Path, report: int | None = None
) -> AsyncIterator[tuple[Agent, Servers]]:
    """Run a single-node cluster during the block."""
    agent = Agent(file, report)
    async with Servers("a", config=agent.config) as servers:
        await servers.wait_for_leader()
        agent.reloading.attach(servers["a"])
        yield agent, servers


@pytest.fixture
def pipe() -> Iterator[tuple[int, int]]:
    """The file descriptors for reading from and writing to a pipe."""
    outlet, inlet = os.pipe()
    yield outlet, inlet
    os.close(outlet)
    os.close(inlet)


@pytest.mark.parametrize(
    ("values", "named"),
    [
        (
            {"log_level": "loud", "speed": 9, "workers": "x"},
            ["log_level: 'loud'", "speed: no such setting", "workers: 'x'"],
        ),
        (
            {"raft_heartbeat_ms": 50},
            ["raft_election_timeout_ms: 100 must be at least three times raft_heartbeat_ms 50"],
        ),
        (
            {"workers": 2, "raft_tick_ms": 10, "redis_url": "redis://:hunter2@h"},
            ["redis_url: can't change", "workers: can't", "raft_tick_ms: can't"],
        ),
        ({"raft_append_bytes_max": 67_108_864, "raft_inflight_bytes_max": 67_108_864}, []),
        (
            {"raft_uncommitted_bytes_max": 2_097_152},
            ["raft_uncommitted_bytes_max: can't change from 67108864 to 2097152"],
        ),
    ],
    ids=["unknown and unusable", "a rule", "needs a restart", "fits", "a limit of the library"],
)
async def test_one_invalid_setting_rejects_the_whole_reload(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, values: dict[str, object], named: list[str]
) -> None:
    """The error lists every problem and its file, without revealing secrets."""
    async with single_node(tmp_path / "k.toml") as (agent, servers):
        before = (
            agent.reloading.settings,
            agent.reloading.config,
            servers["a"].driver.node.state.config,
        )
        agent.write(raft_disk_stall_ms=700, **values)
        problems = await agent.reloading.reload()
        assert [
            any(problem.startswith(beginning) for problem in problems) for beginning in named
        ] == [True] * len(named), problems
        assert len(problems) == len(named)
        if named:
            assert (
                agent.reloading.settings,
                agent.reloading.config,
                servers["a"].driver.node.state.config,
            ) == before
            assert agent.told == []
            assert agent.reloading.metrics["config_last_reload_successful"] == 0
            assert all(beginning in caplog.text for beginning in named)
        assert "hunter2" not in caplog.text + "".join(problems)


async def test_raft_error_names_the_refused_setting(tmp_path: Path) -> None:
    """Only the Raft library knows that the append size exceeds the transport's limit."""
    async with single_node(tmp_path / "k.toml") as (agent, _servers):
        small = {"raft_uncommitted_bytes_max": 2_097_152}
        agent.write(**small)
        settings = agent.sources.read()
        reloading = SettingsReloader(agent.sources, settings, RaftConfig(**settings.raft_values))
        agent.write(**small, raft_append_bytes_max=3_145_728)
        [problem] = await reloading.reload()
        assert problem.startswith(
            "raft_append_bytes_max 3145728 can't rise above uncommitted_bytes_max 2097152"
        )
        assert reloading.settings is settings


async def test_reloads_at_the_same_time_happen_one_after_the_other(tmp_path: Path) -> None:
    async with single_node(tmp_path / "k.toml") as (agent, _servers):
        agent.write(log_level="error", stop_deadline_ms=501)
        async with agent.reloading.paused():
            asked = [asyncio.create_task(agent.reloading.reload()) for _ in range(5)]
            agent.reloading.on_signal()
            await asyncio.sleep(0)
            assert agent.told == []
            agent.write(log_level="warning", stop_deadline_ms=502)
        assert await asyncio.gather(*asked) == [()] * 5
        while len(agent.told) < 6:  # noqa: ASYNC110 - signal reloads cannot be awaited
            await asyncio.sleep(0.001)
        assert {(told.log_level, told.stop_deadline_ms) for told in agent.told} == {
            ("warning", 502)
        }


@pytest.mark.gate
async def test_readers_never_see_partly_reloaded_settings(tmp_path: Path) -> None:
    pairs = {(30, 700), (20, 800)}
    async with single_node(tmp_path / "k.toml") as (agent, servers):
        agent.write(raft_heartbeat_ms=30, raft_disk_stall_ms=700)
        await agent.reloading.reload()
        done = False
        seen = set()

        async def look() -> None:
            while not done:
                settings = agent.reloading.settings
                config = servers["a"].driver.node.state.config
                assert (config.heartbeat_ms, config.disk_stall_ms) == (
                    settings.raft_heartbeat_ms,
                    settings.raft_disk_stall_ms,
                )
                seen.add((config.heartbeat_ms, config.disk_stall_ms))
                await asyncio.sleep(0)

        looking = asyncio.create_task(look())
        for turn in range(40):
            heartbeat_ms, stall_ms = sorted(pairs)[turn % 2]
            agent.write(raft_heartbeat_ms=heartbeat_ms, raft_disk_stall_ms=stall_ms)
            assert await agent.reloading.reload() == ()
        done = True
        await looking
        assert seen == pairs


async def test_a_stopping_node_reloads_nothing(tmp_path: Path) -> None:
    async with single_node(tmp_path / "k.toml") as (agent, servers):
        agent.write(log_level="error")
        agent.stopping = True
        assert await agent.reloading.reload() == ("the node is stopping",)
        agent.stopping = False
        await servers["a"].stop()
        assert await agent.reloading.reload() == ("the node is not running",)
        assert agent.told == []
        agent.reloading.detach()
        assert await agent.reloading.reload() == ()
        assert agent.told[-1].log_level == "error"


async def test_raft_server_attached_after_a_reload_gets_the_reloaded_settings(
    tmp_path: Path,
) -> None:
    """This happens when the agent restarts its Raft server after a full disk."""
    async with single_node(tmp_path / "k.toml") as (agent, servers):
        agent.reloading.detach()
        agent.write(raft_heartbeat_ms=30)
        assert await agent.reloading.reload() == ()
        assert servers["a"].driver.node.state.config.heartbeat_ms == 20
        agent.reloading.attach(servers["a"])
        assert servers["a"].driver.node.state.config.heartbeat_ms == 30


async def test_reload_sends_the_new_settings_to_the_supervisor(
    tmp_path: Path, pipe: tuple[int, int]
) -> None:
    """The supervisor is notified first, and nothing changes if that fails."""
    outlet, inlet = pipe
    os.set_blocking(inlet, False)
    async with single_node(tmp_path / "k.toml", inlet) as (agent, servers):
        agent.write(raft_heartbeat_ms=30, stop_deadline_ms=500)
        assert await agent.reloading.reload() == ()
        told = json.loads(os.read(outlet, 65_536))
        assert (told["stop_deadline_ms"], told["log_level"], "redis_url" in told) == (
            500,
            "info",
            False,
        )
        with suppress(BlockingIOError):
            while os.write(inlet, b"x" * 4_096):
                pass
        agent.write(raft_heartbeat_ms=25, stop_deadline_ms=600)
        [problem] = await agent.reloading.reload()
        assert problem.startswith("failed to notify the supervisor: ")
        assert (
            agent.reloading.settings.stop_deadline_ms,
            servers["a"].driver.node.state.config.heartbeat_ms,
        ) == (500, 30)
        assert len(agent.told) == 1
