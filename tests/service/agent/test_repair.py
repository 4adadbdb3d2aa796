"""Automatic repair of a corrupt data directory: when it's safe and which files it moves."""

import asyncio
import json
import time
from pathlib import Path
from typing import Any

import pytest

from raft.core.model import Boundary
from raft.errors import StorageCorrupt, StorageFailed
from raft.storage.sqlite import SqliteLog
from service.agent.integrity import quarantine, repair
from service.agent.integrity.repair import REPAIRS_MAX, Repair, RepairUnsafe
from service.agent.integrity.stores import open_stores
from service.agent.machine import StateCorrupt, translate_errors
from service.agent.membership import identity, rejoin
from service.agent.membership.identity import Cluster, FormedMember
from service.errors import StateWalCorrupt
from service.features.state import REGISTRY
from service.settings import load

PEERS = "n1=http://h1:8300,n2=http://h2:8300,n3=http://h3:8300"
LOG_DAMAGE = StorageCorrupt("read the log", "the checksum of entry 7 is wrong", "restore a backup")
STATE_DAMAGE = StateCorrupt("apply from index 7", "database disk image is malformed")
ANSWER = {
    "cluster_id": "c1",
    "committed": True,
    "members": [{"name": f"n{number}", "address": f"h{number}:8300"} for number in (1, 2, 3)],
}


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Create the data directory of n1 in cluster c1, and disable the retry delay."""
    monkeypatch.setattr(repair, "INTERVAL_SECONDS", 0.0)
    make(tmp_path)
    return tmp_path


def make(path: Path, boundary: int = 0) -> None:
    """Create a member's data directory."""
    stores = open_stores(path, "n1", REGISTRY)
    members = [FormedMember(name, f"i-{name}", f"{name}:8300") for name in ("n1", "n2", "n3")]
    identity.join(stores.log, Cluster("c1", members))
    if boundary:
        stores.log.reset(
            Boundary(boundary, 1, Cluster("c1", members).configuration()), stores.log.hard_state()
        )
    stores.log.close()
    stores.state.close()
    (path / "snapshots").mkdir(exist_ok=True)
    (path / "unrelated").write_text("kept")


class Peers:
    """Fake peers that respond to member list requests."""

    def __init__(self, status: int = 200, **changes: Any) -> None:
        self.status = status
        self.answer = ANSWER | changes
        self.asked: list[str] = []

    async def call(
        self, address: str, _path: str, _body: bytes, _seconds: float
    ) -> tuple[int, bytes]:
        """See :data:`service.agent.membership.bootstrap.Call`."""
        self.asked.append(address)
        return self.status, json.dumps(self.answer).encode()


def heal(directory: Path, damage: StorageCorrupt, peers: Peers, **settings: str) -> Repair:
    """Repair a data directory."""
    environ = {
        "KVORUM_NAME": "n1",
        "KVORUM_DATA_DIR": str(directory),
        "KVORUM_INITIAL_CLUSTER": PEERS,
        "KVORUM_PEER_TLS": "off",
        **settings,
    }
    made = Repair(load(environ), peers.call)
    asyncio.run(made.repair(damage))
    return made


def names(directory: Path) -> set[str]:
    """List a directory, excluding data that was set aside."""
    return {path.name for path in directory.iterdir() if not path.name.startswith("damaged")}


def test_repair_of_a_damaged_log_moves_the_nodes_data_to_a_subdirectory(directory: Path) -> None:
    """The repair needs a leader's confirmation, and it leaves unrelated files in place."""
    before = names(directory)
    heal(directory, LOG_DAMAGE, Peers())
    assert names(directory) == {"NAME", "unrelated"}
    place = next(directory.glob("damaged-*"))
    assert {path.name for path in place.iterdir()} == before - {"NAME", "unrelated"}
    stores = open_stores(directory, "n1", REGISTRY, 8)
    assert identity.load_cluster(stores.log) is None
    assert stores.state.generation == 8
    stores.log.close()
    stores.state.close()


def test_a_corrupt_wal_with_a_compacted_log_only_needs_a_restart(tmp_path: Path) -> None:
    """The node keeps its files, and doesn't wait for peers or suggest a backup."""
    make(tmp_path, boundary=7)
    before, peers = names(tmp_path), Peers()
    with pytest.raises(StateCorrupt) as damage, translate_errors("checkpoint", tmp_path):
        raise StateWalCorrupt("bad frames")
    with pytest.raises(repair.RepairUnsafe, match=r"bad frames \(restart the node"):
        heal(tmp_path, damage.value, peers)
    assert (names(tmp_path), peers.asked) == (before, [])


def test_a_repaired_node_remembers_its_cluster(directory: Path) -> None:
    """Otherwise it would form a second cluster if DNS listed only the node itself."""
    alone = {"KVORUM_INITIAL_CLUSTER": "", "KVORUM_DISCOVER": "nodes", "KVORUM_EXPECT": "1"}
    heal(directory, LOG_DAMAGE, Peers(), KVORUM_PEER_ADVERTISE="h1:8300", **alone)
    assert rejoin.load(directory) == rejoin.RejoinInfo("c1", ["h1:8300", "h2:8300", "h3:8300"])


@pytest.mark.parametrize(
    ("peers", "settings", "why"),
    [
        (Peers(members=[{"name": "n2"}, {"name": "n3"}]), {}, "has no member n1"),
        (Peers(cluster_id="c2"), {}, "belongs to cluster c1, but its peers belong to c2"),
        (Peers(), {"KVORUM_REPAIR": "refuse"}, "the `repair` setting is 'refuse'"),
        (Peers(), {"KVORUM_INITIAL_CLUSTER": ""}, "no other node is configured in discover"),
        (Peers(), {"KVORUM_NAME": "n2"}, "belongs to node 'n1'; this node is 'n2'"),
    ],
    ids=[
        "no member",
        "other cluster",
        "switched off",
        "no peers",
        "other node",
    ],
)
def test_unsafe_repair_is_refused_and_moves_nothing(
    directory: Path, peers: Peers, settings: dict[str, str], why: str
) -> None:
    before = names(directory)
    with pytest.raises(RepairUnsafe, match="entry 7") as caught:
        heal(directory, LOG_DAMAGE, peers, **settings)
    assert why in str(caught.value)
    assert names(directory) == before
    assert not list(directory.glob("damaged*"))


@pytest.mark.parametrize(
    ("status", "changes", "why"),
    [
        (503, {"detail": "no leader is known"}, "no leader is known"),
        (200, {"committed": False}, "a membership change is in progress"),
    ],
    ids=["no leader", "uncommitted"],
)
def test_repair_waits_until_the_others_have_a_quorum(
    directory: Path,
    caplog: pytest.LogCaptureFixture,
    status: int,
    changes: dict[str, Any],
    why: str,
) -> None:

    class Recovering(Peers):
        async def call(self, *request: Any) -> tuple[int, bytes]:
            if len(self.asked) == 20:
                self.status = 200
                self.answer = ANSWER
            loop = asyncio.get_running_loop()
            later = 3_600.0 * len(self.asked)
            loop.time = lambda: time.monotonic() + later  # type: ignore[method-assign]  # hours pass
            return await super().call(*request)

    peers = Recovering(status, **changes)
    heal(directory, LOG_DAMAGE, peers)
    assert len(peers.asked) == 21
    assert list(directory.glob("damaged-*"))
    assert [why in text for text in caplog.messages].count(True) == 1


def test_a_removed_node_is_not_repaired(directory: Path) -> None:
    """Corruption must not give a removed node a way to rejoin."""
    store = SqliteLog(directory)
    identity.save_removal(store)
    store.close()
    with pytest.raises(RepairUnsafe, match="has removed this node"):
        heal(directory, LOG_DAMAGE, Peers())


def test_state_is_rebuilt_from_a_complete_log(directory: Path) -> None:
    """This repair doesn't need to contact any peers."""
    peers = Peers(503)
    heal(directory, STATE_DAMAGE, peers)
    assert peers.asked == []
    assert {"log.db", "log.witness", "snapshots"} <= names(directory)
    assert not {"CURRENT", "state-1.db"} & names(directory)
    assert {path.name for path in next(directory.glob("damaged-state-*")).iterdir()} >= {
        "CURRENT",
        "state-1.db",
    }


@pytest.mark.parametrize("short", [True, False], ids=["short log", "damaged log"])
def test_state_is_not_rebuilt_from_an_incomplete_log(tmp_path: Path, *, short: bool) -> None:
    """If the log is corrupt, or compacted without a snapshot, the node needs its peers."""
    make(tmp_path, boundary=5 if short else 0)
    if not short:
        (tmp_path / "log.db").write_bytes(b"\x55" * 8192)
    peers = Peers(members=[])
    with pytest.raises(RepairUnsafe, match="has no member n1"):
        heal(tmp_path, STATE_DAMAGE, peers)
    assert peers.asked
    assert "CURRENT" in names(tmp_path)


@pytest.mark.gate
def test_only_the_newest_set_aside_directory_of_a_kind_is_kept(directory: Path) -> None:
    heal(directory, STATE_DAMAGE, Peers())
    for _ in range(2):
        make(directory)
        heal(directory, LOG_DAMAGE, Peers())
    kept = sorted(path.name for path in directory.glob("damaged-*"))
    assert len(kept) == 2
    assert kept[1].startswith("damaged-state-")


def test_next_start_finishes_an_interrupted_repair(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = names(directory) - {"NAME", "unrelated"}
    rename = Path.rename
    moved = 0

    def stop_at_three(path: Path, target: Path) -> Path:
        nonlocal moved
        moved += 1
        if moved == 3:
            raise OSError(5, "power is gone")
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", stop_at_three)
    with pytest.raises(StorageFailed):
        heal(directory, LOG_DAMAGE, Peers())
    monkeypatch.setattr(Path, "rename", rename)
    assert len(list(directory.glob("damaged-*.unfinished"))) == 1
    quarantine.finish(directory)
    assert names(directory) == {"NAME", "unrelated"}
    assert {path.name for path in next(directory.glob("damaged-*Z")).iterdir()} == before
    quarantine.finish(directory)
    assert len(list(directory.iterdir())) == 3


def test_too_many_repairs_within_an_hour_are_refused(directory: Path) -> None:
    """Repeated corruption suggests a failing disk."""
    made = heal(directory, LOG_DAMAGE, Peers())
    for _ in range(REPAIRS_MAX - 1):
        asyncio.run(made.repair(LOG_DAMAGE))
    with pytest.raises(RepairUnsafe, match="the disk may be failing"):
        asyncio.run(made.repair(LOG_DAMAGE))
