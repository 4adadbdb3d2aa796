"""Has released versions write the files in ``tests/compat/golden``.

Each release gets a folder with a data directory, a backup, a client's disk cache, and the responses
that the release itself gave for that data.
"""

import argparse
import json
import shutil
import subprocess
import tarfile
import tempfile
from importlib.metadata import version
from pathlib import Path
from typing import Any, NamedTuple

from pyrage import x25519

from tests.support.polling import wait_until
from tests.tools.golden.contents import Contents
from tests.tools.golden.site import GOLDEN, RECORDED_AT, Site
from tests.tools.processes.upgrade import RELEASE_1_3, TOP, install
from tests.tools.processes.upgrade_cluster import COMPACTED
from tests.tools.processes.upgrade_data import api_port


class Release(NamedTuple):
    """A release, and what sets its files apart.

    :ivar is_killed: whether the node gets SIGKILL instead of shutting down.
    :ivar is_recovered: whether the directory goes through ``kvorum data recover``.
    :ivar is_encrypted: whether the backup is encrypted.
    """

    commit: str
    is_killed: bool = False
    is_recovered: bool = False
    is_encrypted: bool = False


RELEASES = {
    "1.3.0": Release(RELEASE_1_3, is_killed=True),
    "2.0.0": Release("3bb5bba6aa88f29d3795fa98ddb16f4854ee6576"),
    "2.1.0": Release("45e72e666f60d9b038149e5ab5124132bbf04487", is_recovered=True),
    "2.4.6": Release("2e70346eb96546428e048983b139084546fb6d27", is_killed=True, is_encrypted=True),
    "3.0.0": Release("a7558ba780e0899c872b8201fbe53ed740ef3175", is_killed=True),
    "4.0.0": Release("21460b2cb431a6c07043b46669ccc0bcf2a8c037", is_killed=True),
    "5.0.0": Release("9c4aebbd881617c8a81a8833a1a3034fc8f628dd", is_killed=True),
}


def record(release: Release, site: Site, folder: Path) -> None:
    """Fill a new node, and write its files and responses to an empty folder."""
    contents = Contents(site)
    site.cluster.start_all()
    wait_until(lambda: site.send("GET", "retention").ok, "the node records history")
    contents.write_first_stage()
    wait_until(lambda: COMPACTED in site.node.log(), "the purge compacts the log")
    _add_and_lose_member(release, site)
    contents.write_second_stage()

    cache = site.cluster.directory / "cache"
    settings = site.run_application(cache, api_port(site.node))
    shutil.copytree(cache, folder / "cache", ignore=shutil.ignore_patterns("*.lock", "*.used"))
    _save_backup(release, site, folder)
    expected = {
        "level": site.send("GET", "cluster/status").json()["node"]["feature_level"],
        "settings": settings,
        "probes": [_observe(site, **probe) for probe in contents.probes],
    }
    text = json.dumps(expected).replace('{"request":', '\n{"request":')  # one probe per line
    (folder / "expected.json").write_text(f"{text}\n")
    if release.is_killed:
        site.node.kill()
    else:
        assert site.node.terminate() == 0
    _archive(site.node.data_dir, folder / "data.tar.xz")


def _add_and_lose_member(release: Release, site: Site) -> None:
    """Make the node store a Raft snapshot for a new member, and then become the only one again."""
    role = "voter" if release.is_recovered else "learner"
    other = site.cluster.new_joining_node("n2", site.node.peer, KVORUM_JOIN_AS=role)
    other.python = site.node.python
    site.cluster.start_all()
    wait_until(
        lambda: site.send("GET", "cluster/members").json()["members"][-1]["suffrage"] == role,
        f"n2 is a {role}",
    )
    other.kill()
    site.cluster.nodes.remove(other)
    if release.is_recovered:
        site.node.kill()
        site.kvorum("data", "recover", site.node.name, "--yes")
        site.cluster.start_all()
    else:
        site.kvorum("member", "remove", other.name, "--yes")


def _save_backup(release: Release, site: Site, folder: Path) -> None:
    options: list[str | Path] = []
    if release.is_encrypted:
        pyrage = f"pyrage=={version('pyrage')}"
        subprocess.run([site.node.python, "-m", "pip", "install", "--quiet", pyrage], check=True)
        key = folder / "backup.key"
        key.write_text(f"# This key only protects test data.\n{x25519.Identity.generate()}\n")
        options = ["--key-file", key]
    site.kvorum("snapshot", "save", folder / "backup.snap", *options)


def _observe(
    site: Site, request: dict[str, Any], in_backup: bool, fields: list[str] | None
) -> dict[str, Any]:
    response = site.observe(request)
    if fields:
        response["body"] = {name: response["body"][name] for name in fields}
    return {"request": request, "in_backup": in_backup, "response": response}


def _archive(directory: Path, target: Path) -> None:
    """Compress a data directory, leaving out anything that describes this machine."""

    def anonymize(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = 0
        member.uname = member.gname = ""
        member.mtime = RECORDED_AT.timestamp()
        return member

    for file in filter(Path.is_file, directory.rglob("*")):
        for path in (directory.parent, TOP):
            assert bytes(path) not in file.read_bytes(), f"{file} mentions {path}"
    with tarfile.open(target, "w:xz") as archive:
        archive.add(directory, directory.name, filter=anonymize)


def main(arguments: list[str] | None = None) -> int:
    """Record the selected releases, replacing their folders."""
    parser = argparse.ArgumentParser(description="Have a release write its golden files.")
    parser.add_argument("releases", nargs="+", choices=RELEASES)
    for name in parser.parse_args(arguments).releases:
        release = RELEASES[name]
        with tempfile.TemporaryDirectory(prefix="kvorum-golden-") as directory:
            site = Site(Path(directory), install(release.commit), RECORDED_AT)
            folder = Path(directory, name)
            folder.mkdir()
            try:
                record(release, site, folder)
            finally:
                site.cluster.kill_all()
            shutil.rmtree(GOLDEN / name, ignore_errors=True)
            shutil.copytree(folder, GOLDEN / name)
        print(f"recorded {name}", flush=True)
    return 0
