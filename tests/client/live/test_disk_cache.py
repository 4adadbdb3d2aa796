"""The disk cache for live settings."""

import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

from kvorum.live import disk_cache
from kvorum.live.disk_cache import DiskCache
from kvorum.live.prefixes import Snapshot


def copy_in(directory: Path, version: str = "1") -> DiskCache:
    """Return an application's disk cache."""
    return DiskCache(directory, ["http://a:1"], ["shop/"], ("App", version))


def snapshot(index: int, cluster: str = "c") -> Snapshot:
    """Return a snapshot whose keys identify its index."""
    return Snapshot(cluster, index, index, {"shop/a": b"%d" % index, "shop/\udcff": b"\xff"})


def test_an_older_revision_never_overwrites_a_newer_cached_one(tmp_path: Path) -> None:
    """Only a newer revision or a different cluster replaces the file, which is private."""
    copy = copy_in(tmp_path / "new")
    for given, kept in [(5, 5), (4, 5), (6, 6)]:
        copy.store(snapshot(given))
        assert copy.load() == [snapshot(kept)]
    copy.store(rewritten := Snapshot("c", 7, 6, {}))
    assert copy.load() == [rewritten]
    copy.store(snapshot(1, "other"))
    assert copy.load() == [snapshot(1, "other")]
    assert [path.stat().st_mode & 0o777 for path in (copy.path, copy.path.parent)] == [0o600, 0o700]


def test_different_configurations_use_separate_files(tmp_path: Path) -> None:
    """Addresses, prefixes, and models are isolated. Other versions get read-only access."""
    copy_in(tmp_path).store(snapshot(5))
    assert DiskCache(tmp_path, ["http://b:1"], ["shop/"], ("App", "1")).load() == []
    assert DiskCache(tmp_path, ["http://a:1"], ["shop/", "b/"], ("App", "1")).load() == []
    assert DiskCache(tmp_path, ["http://a:1"], ["shop/"], ("Other", "1")).load() == []
    assert copy_in(tmp_path, "2").load() == [snapshot(5)]
    copy_in(tmp_path, "2").store(snapshot(4))
    assert snapshot(5) in copy_in(tmp_path).load()


def test_loading_prefers_the_newest_revision_of_the_most_recently_cached_cluster(
    tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    """An old application version that started from history may cache an old revision last."""
    for second, stored in enumerate([snapshot(99, "replaced"), snapshot(14), snapshot(10)]):
        copy = copy_in(tmp_path, str(second))
        copy.claim()
        request.addfinalizer(copy.close)
        copy.store(stored)
        os.utime(copy.path, (second, second))
    assert copy_in(tmp_path).load() == [snapshot(14), snapshot(10), snapshot(99, "replaced")]


def test_constant_changes_do_not_postpone_a_cache_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A burst takes one write, and closing the cache finishes a pending one."""
    copy = copy_in(tmp_path)
    timers = []
    monkeypatch.setattr(disk_cache, "in_background", lambda _name, timer: timers.append(timer))
    for index in 1, 2, 4, 3:
        copy.store_after(0, snapshot(index))
    (timer,) = timers
    assert copy.load() == []
    timer()
    assert copy.load() == [snapshot(4)]
    copy.store_after(3600, snapshot(5))
    copy.close()
    assert copy.load() == [snapshot(5)]


def test_a_closed_cache_schedules_no_write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The watcher thread may still be applying a change when the application calls close()."""
    monkeypatch.setattr(disk_cache, "in_background", lambda _name, timer: timer())
    cache = copy_in(tmp_path)
    cache.close()
    cache.store_after(0, snapshot(1))
    assert cache.load() == []


def test_damaged_or_world_writable_cache_file_is_ignored(tmp_path: Path) -> None:
    """The file is treated as missing and replaced."""
    copy = copy_in(tmp_path)
    for damage in (lambda: copy.path.write_text("[1"), lambda: copy.path.chmod(0o666)):
        copy.store(snapshot(5))
        damage()
        assert copy.load() == []
        copy.store(snapshot(4))
        assert copy.load() == [snapshot(4)]


def test_unwritable_directory_warns_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "file").touch()
    copy = copy_in(tmp_path / "file" / "below")
    copy.store(snapshot(1))
    copy_in(tmp_path / "file" / "below").store(snapshot(2))
    assert copy.load() == []
    assert ["KVORUM_COPY_DIR" in message for message in caplog.messages] == [True]


WRITERS = """
import itertools, os, random, sys, time
from kvorum.live.disk_cache import DiskCache
from kvorum.live.prefixes import Snapshot

copy = DiskCache(sys.argv[1], ["http://a:1"], ["shop/"], ("App", "1"))
rng = random.Random(sys.argv[2])

def store():
    index = time.monotonic_ns()
    copy.store(Snapshot("c", index, index, dict.fromkeys("ab", b"%d" % index * 2000)))

def start():
    if pid := os.fork():
        return pid
    while True:
        store()

store()
writers, last = [start() for _ in range(8)], 0
try:
    for _ in range(60):
        time.sleep(rng.uniform(0, 0.02))
        os.kill(victim := writers.pop(rng.randrange(8)), 9)
        os.waitpid(victim, 0)
        (found,) = copy.load()
        assert found.keys == dict.fromkeys("ab", b"%d" % found.index * 2000)
        assert last <= (last := found.index)
        writers.append(start())
finally:
    for pid in writers:
        os.kill(pid, 9)
"""


@pytest.mark.slow
def test_killed_writers_leave_a_valid_file(tmp_path: Path) -> None:
    """Eight processes share a cache and are killed at random.

    Every read must find a complete revision that's no older than the last one (apollo#4727).
    """
    seed = random.randrange(10**6)
    print(f"seed {seed}")  # noqa: T201 - to reproduce a failure
    subprocess.run([sys.executable, "-c", WRITERS, tmp_path, str(seed)], check=True)
    assert len(list(tmp_path.iterdir())) <= 3


def test_outdated_cache_files_of_stopped_application_versions_are_removed(tmp_path: Path) -> None:
    """A version's file is retained while it's running or if its keys aren't older."""
    running = copy_in(tmp_path, "running")
    running.claim()
    for index, version in [(9, "ahead"), (5, "level"), (2, "running"), (1, "ended")]:
        copy_in(tmp_path, version).store(snapshot(index))
    copy = copy_in(tmp_path)
    for kept in ([9, 5, 5, 2], [9, 5, 5]):
        copy.store(snapshot(5))
        running.close()
        assert [stored.index for stored in copy.load()] == kept


def test_disk_cache_never_falls_back_to_the_working_directory(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The cache may hold secrets, and the working directory may be served or shared."""
    for name in ("HOME", "XDG_CACHE_HOME", "KVORUM_COPY_DIR"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(os, "getuid", lambda: 2**31 - 7)
    assert disk_cache.default_directory() == Path("/.cache/kvorum")
