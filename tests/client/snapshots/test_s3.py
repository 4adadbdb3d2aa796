"""Backup storage in a fake object store that lacks some of S3's features."""

import re
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
import yaml

from kvorum.snapshots.s3 import Bucket

TOP = Path(__file__).parents[3]


def test_a_backup_is_removed_without_bulk_delete(monkeypatch: pytest.MonkeyPatch) -> None:
    deleted = []

    class Handler(BaseHTTPRequestHandler):
        def do_DELETE(self) -> None:
            deleted.append(self.path)
            self.send_response_only(204)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            Bucket("s3://bucket/prod").remove("old.snap")
        finally:
            server.shutdown()
    assert deleted == ["/bucket/prod/old.snap"]


def test_compose_passes_every_documented_variable() -> None:
    documented = re.findall(r"(?m)^(AWS_\w+)=", (TOP / "docs/operations/backups.md").read_text())
    node = yaml.safe_load((TOP / "docker/backups.yml").read_text())["services"]["node1"]
    assert "AWS_CHECKSUM_ALGORITHM" in documented
    assert set(documented) <= set(node["environment"])
