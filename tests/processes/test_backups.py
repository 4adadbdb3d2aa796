"""Tests for scheduled backups and the restore procedure in docs/operations/backups.md."""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
import requests
from pyrage import x25519

from kvorum.snapshots.storage import open_backup_storage
from tests.support.cluster import REQUEST_SECONDS, Node, alive, command_line, running
from tests.support.polling import wait_until
from tests.support.s3_server import BUCKET, needs_s3_server, s3_server

pytestmark = [pytest.mark.processes, pytest.mark.slow]


def kvorum(environ: Mapping[str, str], *arguments: str, code: int = 0, given: str = "") -> str:
    """Run a command, check its exit code, and return its output (including stderr on failure)."""
    argv = [sys.executable, "-m", "kvorum", *arguments]
    done = subprocess.run(
        argv,
        env={**os.environ, **environ},
        input=given,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == code, done.stdout + done.stderr
    assert "Traceback" not in done.stderr
    return done.stdout + done.stderr * bool(code)


def metric(node: Node, name: str) -> float:
    """Return the value of a backup metric."""
    text = requests.get(f"{node.url}/metrics", timeout=REQUEST_SECONDS).text
    return float(re.findall(rf"^kvorum_backup_{name} (\S+)", text, re.MULTILINE)[0])


def ask(node: Node, token: str, method: str, path: str, **options: Any) -> Any:
    """Send a request that must succeed."""
    url = f"{node.url}/v1/{path}"
    headers = {"X-Consul-Token": token}
    answer = requests.request(method, url, headers=headers, timeout=REQUEST_SECONDS, **options)
    assert answer.ok, answer.text
    return answer.json()


@pytest.fixture(
    params=[
        "directory",
        pytest.param("s3", marks=needs_s3_server),
    ]
)
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[str, dict[str, str]]]:
    """Provide a backup destination and the environment variables for accessing it."""
    if request.param == "directory":
        yield str(tmp_path / "backups"), {}
        return
    with s3_server(tmp_path / "weed") as variables:
        yield f"s3://{BUCKET}/shop/prod", variables


@pytest.mark.skipif(not shutil.which("age"), reason="needs the program age")
def test_encrypted_backup_restores_into_a_new_cluster(
    store: tuple[str, dict[str, str]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Keys, history, schemas, and tokens are restored, and ``age`` can decrypt the same file.

    The new cluster's backups don't touch those of the lost cluster.
    """
    place, aws = store
    key_file = str(tmp_path / "backup.key")
    subprocess.run(["age-keygen", "-o", key_file], check=True)
    settings = aws | {
        "KVORUM_BACKUP_KEY_FILE": key_file,
        "KVORUM_BACKUP_TO": place,
        "KVORUM_BACKUP_EVERY": "2s",
        "KVORUM_BACKUP_KEEP": "last=1",
        "KVORUM_ACL_ENABLED": "true",
        "KVORUM_ACL_DEFAULT_POLICY": "deny",
    }
    first, second = str(uuid4()), str(uuid4())
    for name in ("old", "new"):
        (tmp_path / name).mkdir()

    def last(node: Node, token: str) -> str:
        return str(ask(node, token, "GET", "cluster/status")["backup"]["last"])

    with running(tmp_path / "old", 1, settings | {"KVORUM_ACL_INITIAL_MANAGEMENT": first}) as old:
        [node] = old.nodes
        wait_until(lambda: last(node, first), "the first backup exists")
        environ = {"KVORUM_HTTP_ADDR": node.url, "KVORUM_HTTP_TOKEN": first}
        (schema := tmp_path / "schema.json").write_text('{"type": "object"}')
        kvorum(environ, "schema", "set", "shop/", str(schema))
        made = {"Policies": [{"Name": "global-management"}]}
        token = ask(node, first, "PUT", "acl/token", json=made)["SecretID"]
        for key, value in (("colour", b"red"), ("colour", b"blue"), ("last", b"")):
            ask(node, first, "PUT", f"kv/{key}", data=value)
        wait_until(lambda: last(node, first).endswith("-keys-2.snap"), "a backup has the keys")
        assert metric(node, "failures_total") == 0

    with running(tmp_path / "new", 1, settings | {"KVORUM_ACL_INITIAL_MANAGEMENT": second}) as new:
        [node] = new.nodes
        earlier = wait_until(lambda: last(node, second), "the new cluster has a backup")
        wait_until(lambda: last(node, second) != earlier, "it has replaced this backup")
        environ = aws | {"KVORUM_HTTP_ADDR": node.url, "KVORUM_HTTP_TOKEN": second}
        everything = kvorum(aws, "snapshot", "list", place, "--all")
        assert earlier not in everything
        lost, empty = json.loads(kvorum(aws, "snapshot", "list", place, "-o", "json"))
        assert (lost["keys"], empty["keys"]) == (2, 0)
        assert "is encrypted" in kvorum(aws, "snapshot", "inspect", lost["file"], code=1)
        kvorum(environ, "snapshot", "restore", lost["file"], "--key-file", key_file, "--yes")
        revisions = ask(node, token, "GET", "history/colour")["revisions"]
        assert [revision["Value"] for revision in revisions] == ["Ymx1ZQ==", "cmVk"]
        assert "object" in kvorum(environ | {"KVORUM_HTTP_TOKEN": token}, "schema", "get", "shop/")
    for name, value in aws.items():
        monkeypatch.setenv(name, value)
    plain = str(tmp_path / "plain.snap")
    with open_backup_storage(place).open(lost["file"].rpartition("/")[2]) as stored:
        subprocess.run(["age", "-d", "-i", key_file, "-o", plain], input=stored.read(), check=True)
    kvorum({}, "snapshot", "inspect", plain)
    if aws:
        wrong = aws | {"AWS_SECRET_ACCESS_KEY": "wrong"}
        assert "SignatureDoesNotMatch" in kvorum(wrong, "snapshot", "list", place, code=1)
        assert "404 Not Found" in kvorum(aws, "snapshot", "inspect", f"{place}/none", code=1)


def test_every_node_reports_backup_failures_and_the_last_successful_backup(tmp_path: Path) -> None:
    """Failed backups are retried, and the status survives a failover."""
    place = tmp_path / "unmounted" / "backups"
    with running(tmp_path, settings={"KVORUM_BACKUP_TO": str(place)}) as cluster:
        follower = cluster.followers()[0]
        wait_until(lambda: metric(follower, "failures_total"), "a follower counts the failure")
        shown = kvorum({"KVORUM_HTTP_ADDR": follower.url}, "status", code=10)
        assert f"the last backup failed: can't write to {place}: No such file" in shown
        assert f"backup failed: can't write to {place}" in "".join(map(Node.log, cluster.nodes))
        place.parent.mkdir()
        last = wait_until(lambda: follower.status()["backup"]["last"], "a later attempt works", 120)
        age = metric(follower, "age_seconds")
        next(node for node in (cluster.leader(), *cluster.followers()) if node != follower).kill()
        follower.store("key", b"value")
        assert metric(follower, "age_seconds") > age
        assert follower.status()["backup"]["last"] == last
        assert follower.status()["backup"]["failure"] == ""


def test_hanging_backup_store_does_not_block_the_node(tmp_path: Path) -> None:
    """The node keeps serving requests, and shutting it down also stops the backup process."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(120)
        settings = {
            "KVORUM_BACKUP_TO": "s3://bucket",
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{silent.getsockname()[1]}",
            "AWS_ACCESS_KEY_ID": "id",
            "AWS_SECRET_ACCESS_KEY": "secret",
            "KVORUM_STOP_DEADLINE_MS": "30000",
        }
        with running(tmp_path, 1, settings) as cluster, silent.accept()[0]:
            [node] = cluster.nodes
            [child] = [pid for pid in node.pids() if "schedule.worker" in command_line(pid)]
            node.store("key", b"value")
            assert node.terminate() == 0
            wait_until(lambda: not alive(child), "the child ends")
            assert "Traceback" not in node.log()


def test_a_leader_without_the_key_stores_no_plaintext_backup(tmp_path: Path) -> None:
    """``status`` names the node before it leads, and backups resume once it has the key."""
    (key_file := tmp_path / "backup.key").write_text(f"{x25519.Identity.generate()}\n")
    place = tmp_path / "backups"
    settings = {
        "KVORUM_BACKUP_KEY_FILE": str(key_file),
        "KVORUM_BACKUP_TO": str(place),
        "KVORUM_BACKUP_EVERY": "2s",
    }
    with running(tmp_path, 3, settings) as cluster:
        node = cluster.followers()[0]
        environ = {"KVORUM_HTTP_ADDR": node.url}

        def restart(key: str) -> None:
            node.terminate()
            node.environ["KVORUM_BACKUP_KEY_FILE"] = key
            node.start()
            cluster.wait_ready()

        def failure_as_leader() -> str:
            if cluster.leader() is not node:
                cluster.transfer_leadership(node)
            return str(node.status()["backup"]["failure"])

        restart("")
        assert f"backup_key_file setting is missing on {node.name}" in kvorum(
            environ, "status", code=10
        )
        wait_until(lambda: "wouldn't be encrypted" in failure_as_leader(), "the backup fails")
        restart(str(key_file))
        wait_until(lambda: not failure_as_leader(), "backups resume")
    assert {path.read_bytes()[:14] for path in place.glob("*.snap")} == {b"age-encryption"}
