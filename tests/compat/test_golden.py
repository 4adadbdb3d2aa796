"""Opens the data directories, backups, and disk caches that earlier releases wrote.

If one of these tests fails, your change would make users' files unreadable. Fix the change instead
of recording the files again.
"""

import json
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from service.domain.levels import BASELINE, FEATURE_LEVEL
from tests.support.polling import wait_until
from tests.tools.golden.main import RELEASES
from tests.tools.golden.site import GOLDEN, OPENED_AT, Site
from tests.tools.processes.upgrade_data import lost

pytestmark = [pytest.mark.gate, pytest.mark.processes]
each_release = pytest.mark.parametrize("release", RELEASES)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    site = Site(tmp_path, sys.executable, OPENED_AT)
    yield site
    site.cluster.kill_all()


def expected(release: str) -> Any:
    return json.loads((GOLDEN / release / "expected.json").read_text())


def unpack(site: Site, release: str) -> None:
    archive = GOLDEN / release / "data.tar.xz"
    subprocess.run(["tar", "-xf", archive], cwd=site.cluster.directory, check=True)


def start(site: Site, *, is_recovered: bool = False) -> None:
    """Start the node, and wait until it has migrated its data to the current level."""
    node = site.node
    node.start()
    wait_until(lambda: node.ended() or node.ready(), "the node is ready")
    assert not node.ended(), node.log()
    if is_recovered:  # the lost member is still a learner, so the level would wait for it
        site.kvorum("member", "remove", "n2", "--yes")
    wait_until(
        lambda: site.send("GET", "cluster/status").json()["node"]["feature_level"] == FEATURE_LEVEL,
        "the node reaches the current level",
    )


def differences(site: Site, probes: list[Any]) -> list[str]:
    """Return how the node's responses differ from those of the release that wrote the data."""
    return [
        line
        for probe in probes
        for line in lost(
            probe["response"], site.observe(probe["request"]), probe["request"]["path"]
        )
    ]


def test_every_readable_level_has_golden_files() -> None:
    """The newest level may be missing, because its files are recorded when it's released."""
    levels = {expected(release)["level"] for release in RELEASES}
    assert levels >= set(range(BASELINE, FEATURE_LEVEL))
    assert {folder.name for folder in GOLDEN.iterdir()} == set(RELEASES)


@each_release
def test_data_directory_opens_whole(site: Site, release: str) -> None:
    unpack(site, release)
    start(site, is_recovered=RELEASES[release].is_recovered)
    assert differences(site, expected(release)["probes"]) == []
    assert site.send("PUT", "kv/new", b"value").json() is True


@pytest.mark.parametrize("release", [name for name in RELEASES if RELEASES[name].is_killed])
def test_corrupt_state_is_rebuilt_from_the_raft_snapshot_and_log(site: Site, release: str) -> None:
    unpack(site, release)
    for file in site.node.data_dir.glob("state-*.db*"):
        file.write_bytes(b"corrupt" * 1000)
    site.node.environ["KVORUM_REPAIR"] = "auto"
    start(site)
    assert differences(site, expected(release)["probes"]) == []


@each_release
def test_backup_restores_whole(site: Site, release: str) -> None:
    key = ["--key-file", GOLDEN / release / "backup.key"] if RELEASES[release].is_encrypted else []
    start(site)
    site.kvorum("snapshot", "restore", "--yes", GOLDEN / release / "backup.snap", *key)
    probes = [probe for probe in expected(release)["probes"] if probe["in_backup"]]
    assert differences(site, probes) == []


@pytest.mark.parametrize("source", ["data", "backup"])
def test_an_undo_does_not_silently_drop_a_ttl_from_release_3_0(site: Site, source: str) -> None:
    """That release didn't record deadlines, so an old value that may have had one needs force."""
    if source == "data":
        unpack(site, "3.0.0")
    start(site)
    if source == "backup":
        site.kvorum("snapshot", "restore", "--yes", GOLDEN / "3.0.0/backup.snap")

    def revert(key: str, **fields: bool) -> str:
        latest = site.send("GET", f"history/{key}").json()["revisions"][0]
        response = site.send("POST", "revert", {"Index": latest["Index"], **fields})
        return "" if response.ok else response.json()["detail"]

    for prefix in ("ttl/compacted/", "ttl/logged/"):
        for name in ("added", "cleared", "kept", "deleted"):
            assert "would never expire" in revert(prefix + name), name
            # For a moment after the migration, the node may still refuse the new level's commands.
            wait_until(lambda key=prefix + name: not revert(key, Force=True), "it's reverted")
            assert site.send("GET", f"kv/{prefix}{name}?raw").text == "1"
        assert not revert(prefix + "never")
        for key in (prefix + "added-alone", prefix + "renewed"):
            deadline = site.send("GET", f"kv/{key}").headers["X-Kvorum-Expires"]
            site.send("PUT", f"kv/{key}", b"typo")
            assert not revert(key)
            assert site.send("GET", f"kv/{key}").headers["X-Kvorum-Expires"] == deadline


@each_release
def test_application_starts_from_its_cache_during_an_outage(site: Site, release: str) -> None:
    cache = site.cluster.directory / "cache"
    cache.mkdir(mode=0o700)
    for file in (GOLDEN / release / "cache").iterdir():
        Path(shutil.copy(file, cache)).chmod(0o600)
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        settings = site.run_application(cache, refusing.getsockname()[1])
    assert settings == expected(release)["settings"]
