"""Tests that sensitive files are owner-only, regardless of the umask and data directory mode."""

import os
import stat
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(180)]


@contextmanager
def careless_user() -> Iterator[None]:
    """Clear the umask for processes started during the test."""
    before = os.umask(0)
    try:
        yield
    finally:
        os.umask(before)


def open_to_others(directory: Path) -> dict[str, str]:
    """Return the paths under a directory that other users can access, with their modes."""
    modes = {path: path.lstat().st_mode for path in directory.rglob("*")}
    wide = {path: mode for path, mode in modes.items() if mode & 0o077}
    return {str(path.relative_to(directory)): stat.filemode(mode) for path, mode in wide.items()}


def kvorum(*arguments: str, address: str) -> None:
    """Run the command line."""
    subprocess.run(
        [sys.executable, "-P", "-m", "kvorum", *arguments, "--http-addr", address],
        check=True,
        capture_output=True,
        timeout=60,
    )


def test_node_files_and_exports_are_accessible_only_to_their_owner(tmp_path: Path) -> None:
    """Loose permissions left by an older version are tightened at startup."""
    cluster = Cluster(tmp_path, 1)
    [node] = cluster.nodes
    node.data_dir.mkdir()
    node.data_dir.chmod(0o755)
    exports = tmp_path / "exports"
    exports.mkdir()
    try:
        with careless_user():
            cluster.start_all()
            wait_until(lambda: node.put("app/secret", b"value").text == "true", "a key is written")
            kvorum("snapshot", "save", str(exports / "state.tgz"), address=node.url)
            kvorum("kv", "export", "app/", "--to", str(exports / "keys.json"), address=node.url)
            kvorum(
                "kv",
                "export",
                "app/",
                "--format",
                "dir",
                "--to",
                str(exports / "keys"),
                address=node.url,
            )
        names = {path.name for path in node.data_dir.iterdir()}
        assert {
            "log.db",
            "log.db-wal",
            "log.witness",
            "state-1.db",
            "state-1.db-wal",
            "state-1.db-shm",
            "state-1.db-sums",
            "snapshots",
        } <= names
        assert open_to_others(node.data_dir) == {}
        assert {path.name for path in exports.rglob("*")} == {
            "state.tgz",
            "keys.json",
            "keys",
            "secret",
        }
        assert open_to_others(exports) == {}
        assert node.terminate() == 0
        copy = node.data_dir / "old-copy"
        copy.mkdir()
        (copy / "log.db").write_bytes((node.data_dir / "log.db").read_bytes())
        outside = tmp_path / "outside"
        outside.write_text("")
        (node.data_dir / "link").symlink_to(outside)
        for path in (*node.data_dir.rglob("*"), outside):
            path.chmod(0o777)
        with careless_user():
            cluster.start_all()
        assert open_to_others(node.data_dir).keys() == {"link"}, "a link has no mode of its own"
        assert stat.S_IMODE(outside.stat().st_mode) == 0o777
        assert stat.S_IMODE(node.data_dir.stat().st_mode) == 0o755
        assert "removed group and other permissions from" in node.log()
    finally:
        cluster.kill_all()
