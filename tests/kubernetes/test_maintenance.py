"""Tests for certificate renewal and the README's disaster recovery commands."""

import json
import re
import subprocess
import sys
from base64 import b64encode
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest

from service.certificates import authority
from tests.support.containers import TOP
from tests.support.kubernetes import NODES, TOOL, Release, Writer, needs_tool, wait_for
from tests.support.s3_server import needs_s3_server

pytestmark = [pytest.mark.kubernetes, pytest.mark.timeout(900)]

_SERVE_S3 = """
import pathlib, sys
from tests.support.s3_server import s3_server
with s3_server(pathlib.Path(sys.argv[1]), sys.argv[2]) as variables:
    print(*(f"{name}={value}" for name, value in variables.items()), flush=True)
    sys.stdin.read()
"""


@pytest.fixture(scope="module")
def writer(release: Release) -> Writer:
    """Install the chart and start a background writer."""
    release.helm("install", {"backup.every": "10s"})
    return Writer(release)


@pytest.fixture
def bucket(release: Release, tmp_path: Path) -> Iterator[None]:
    """Run SeaweedFS beside the API server, where pods reach it, and write the file ``s3.env``."""
    host = release.kubectl(
        "get endpointslice kubernetes --namespace default --output jsonpath={..addresses[0]}"
    )
    argv = [TOOL, "run", sys.executable, "-c", _SERVE_S3, str(tmp_path / "s3"), host]
    pipe = subprocess.PIPE
    with subprocess.Popen(argv, cwd=TOP, stdin=pipe, stdout=pipe, text=True) as server:
        assert server.stdout
        variables = server.stdout.readline().split()
        assert variables, "SeaweedFS has not started"
        (release.directory / "s3.env").write_text("\n".join(variables))
        yield


def days_left(release: Release) -> set[int]:
    """Return the days until the nodes' certificates expire."""
    found = set()
    for pod in release.pods():
        metrics = release.get(f"{pod}:8500", "/metrics")
        (end,) = re.findall(r"\nkvorum_certificate_expiry_timestamp_seconds\S* (\S+)", metrics)
        found.add(round((float(end) - authority.now().timestamp()) / 86_400))
    return found


def test_cron_job_renews_the_certificate_without_restarts(
    release: Release, writer: Writer, tmp_path: Path
) -> None:
    """The CronJob replaces a certificate that is 80 days old. No pod restarts."""
    (tmp_path / authority.KEY).write_bytes(release.secret("kvorum-authority")[authority.KEY])
    signer = authority.Authority.load(tmp_path)
    earlier = authority.now() - timedelta(days=80)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(authority, "now", lambda: earlier)
        hosts = [f"kvorum.{release.namespace}{end}" for end in ("", ".svc")]
        old = signer.issue_node_certificate("kvorum", hosts=hosts)
    data = {"tls.crt": b64encode(old.certificate).decode(), "tls.key": b64encode(old.key).decode()}
    before = release.containers()
    with writer.without_failures():
        release.kubectl(f"patch secret kvorum-tls --patch '{json.dumps({'data': data})}'")
        # Modifying a pod refreshes its Secrets immediately. The renewal below has to work without
        # that.
        release.kubectl(f"annotate pods --selector {NODES} certificate=old")
        wait_for(lambda: days_left(release) == {10}, "the old certificate")
        schedule = release.kubectl("get cronjob kvorum-renew --output jsonpath={.spec.schedule}")
        change = "patch cronjob kvorum-renew --field-manager helm --patch "
        release.kubectl(change + repr(json.dumps({"spec": {"schedule": "* * * * *"}})))
        wait_for(lambda: days_left(release) == {90}, "the new certificate")
        release.kubectl(change + repr(json.dumps({"spec": {"schedule": schedule}})))
    assert release.containers() == before


def test_replacing_the_certificate_authority_keeps_the_data(
    release: Release, writer: Writer
) -> None:
    before = release.secret("kvorum-tls")["ca.crt"]
    release.follow("Rotate the CA")
    release.wait_until_converged()
    assert release.secret("kvorum-tls")["ca.crt"] != before
    writer.check()


@needs_tool
@needs_s3_server
@pytest.mark.usefixtures("bucket")
def test_backup_restores_a_cluster_that_lost_all_volumes(release: Release, writer: Writer) -> None:
    """A scheduled backup has the keys, the history and the tokens."""
    release.follow("Back up")
    release.kvorum('acl policy create app --rules \'key_prefix "app/" { policy = "read" }\'')
    token = json.loads(release.kvorum("acl token create --policy app --output json"))["SecretID"]
    release.kvorum("kv put app/colour red --reason 'the first colour'")
    release.kvorum("kv put app/colour blue")
    written = set(writer.lines("ok"))
    release.kubectl("delete pod writer")
    index = max(entry["ModifyIndex"] for entry in release.ask("/v1/kv/?recurse"))

    def backups() -> list[str]:
        listed = json.loads(release.kvorum("snapshot list s3://backups/kvorum --output json"))
        return [backup["file"] for backup in listed if backup["index"] >= index]

    wait_for(backups, "a backup of the last write")
    release.lose_volumes(*release.pods())
    assert release.kvorum("kv list --keys") == ""
    (backup,) = backups()
    assert backup in release.follow("Restore")
    release.follow("Restore", 1, BACKUP=backup)
    as_app = f"env KVORUM_HTTP_TOKEN_FILE= KVORUM_HTTP_TOKEN={token}"
    assert release.kubectl(f"exec kvorum-1 -- {as_app} kvorum kv get app/colour").strip() == "blue"
    wait_for(lambda: release.ask("/v1/acl/token/self"), "the chart's token")
    assert "the first colour" in release.kvorum("history app/colour")
    assert written <= set(release.ask("/v1/kv/load/?keys"))
    release.run("helm", "test", "kvorum")
    release.follow("Uninstall")
    release.follow("Delete the data")
