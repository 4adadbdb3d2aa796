"""Helpers for testing how a node handles a full disk."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

CHUNK_BYTES = 64 * 1024


@contextmanager
def small_disk(mount_point: Path, mebibytes: int, *, inodes: int = 10_000) -> Iterator[Path]:
    """Mount a tmpfs of the given size, or skip the test if mounting isn't permitted."""
    mount_point.mkdir(parents=True, exist_ok=True)
    options = f"size={mebibytes}m,nr_inodes={inodes}"
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", options, "tmpfs", str(mount_point)],
        capture_output=True,
        text=True,
        check=False,
    )
    if mounted.returncode != 0:
        pytest.skip(f"a small file system can't be mounted here: {mounted.stderr.strip()}")
    try:
        yield mount_point
    finally:
        subprocess.run(["umount", "--lazy", str(mount_point)], check=True)


def fill(mount_point: Path) -> Path:
    """Fill the file system completely. Delete the returned file to free the space."""
    ballast = mount_point / "ballast"
    with ballast.open("ab", buffering=0) as file:
        for size in (CHUNK_BYTES, os.statvfs(mount_point).f_frsize):
            try:
                while file.write(b"x" * size):
                    pass
            except OSError:
                continue
    return ballast


def fill_all_but(mount_point: Path, mebibytes: int) -> Path:
    """Leave only ``mebibytes`` free. Delete the returned file to free the rest."""
    ballast = mount_point / "ballast"
    found = os.statvfs(mount_point)
    with ballast.open("wb") as file:
        os.posix_fallocate(
            file.fileno(), 0, found.f_bavail * found.f_frsize - mebibytes * 1024 * 1024
        )
    return ballast
