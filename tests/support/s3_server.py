"""Runs SeaweedFS (``weed``) as a real S3-compatible server."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import requests

from tests.support.cluster import free_ports
from tests.support.polling import wait_until

BUCKET = "backups"
KEY_ID = "kvorum-tests"
SECRET = "the-secret-of-the-tests"
needs_s3_server = pytest.mark.skipif(
    not shutil.which("weed"),
    reason="weed is not on PATH; requirements/conda.txt shows how to install it",
)
_PARTS = ("master", "volume", "filer", "s3")


@contextmanager
def s3_server(directory: Path, host: str = "127.0.0.1") -> Iterator[dict[str, str]]:
    """Run a server that verifies request signatures and has one empty bucket, :data:`BUCKET`.

    :param directory: a directory to create for its data and log.
    :param host: the IP address to listen on.
    :returns: the ``AWS_*`` environment variables for connecting to it.
    """
    directory.mkdir()
    credentials = [{"accessKey": KEY_ID, "secretKey": SECRET}]
    identity = {"name": "tests", "credentials": credentials, "actions": ["Admin"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    names = [f"{part}.{kind}" for part in _PARTS for kind in ("port", "port.grpc")]
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    argv = [
        *("weed", "server", "-s3", f"-ip={host}", "-dir=.", "-s3.config=s3.json"),
        *("-master.volumeSizeLimitMB=64", "-volume.max=32", "-volume.minFreeSpace=0"),
        *("-master.electionTimeout=500ms", "-master.telemetry=false", "-s3.port.iceberg=0"),
        *("-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"),
        *(f"-{name}={port}" for name, port in ports.items()),
    ]
    endpoint = f"http://{host}:{ports['s3.port']}"
    probe = f"http://{host}:{ports['filer.port']}/buckets/{BUCKET}/probe"
    with (
        (directory / "weed.log").open("wb") as log,
        subprocess.Popen(argv, cwd=directory, stdout=log, stderr=log) as process,
    ):
        try:
            # The first file creates the bucket, and shows that the server can store data.
            wait_until(lambda: requests.put(probe, data=b"x", timeout=30), "weed stores", 120)
            wait_until(lambda: requests.delete(probe, timeout=30), "weed deletes")
            wait_until(lambda: requests.get(f"{endpoint}/status", timeout=30), "weed serves S3")
            yield {
                "AWS_ENDPOINT_URL": endpoint,
                "AWS_ACCESS_KEY_ID": KEY_ID,
                "AWS_SECRET_ACCESS_KEY": SECRET,
                "AWS_REGION": "us-east-1",
            }
        finally:
            process.kill()
