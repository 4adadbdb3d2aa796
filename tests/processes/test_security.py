"""Strangers at the port for nodes of a real cluster."""

import json
import ssl
import subprocess
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

import pytest

from service.certificates.authority import CERTIFICATE, Authority
from service.certificates.folder import provide
from tests.support.cluster import Cluster, wait_until
from tests.support.peer_port import ROUTES

pytestmark = [pytest.mark.processes, pytest.mark.timeout(120)]


def post(peer: str, path: str, body: bytes, context: ssl.SSLContext) -> tuple[int, str]:
    """One request to the port for nodes."""
    host, _, port = peer.partition(":")
    connection = HTTPSConnection(host, int(port), timeout=5, context=context)
    try:
        connection.request("POST", path, body)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    finally:
        connection.close()


def context(
    authority: Path, certificate: Path | None = None, key: Path | None = None
) -> ssl.SSLContext:
    """What a client shows."""
    made = ssl.create_default_context(cafile=authority)
    made.check_hostname = False
    if certificate is not None:
        made.load_cert_chain(certificate, key)
    return made


def test_strangers_get_nowhere(cluster: Cluster, tmp_path: Path) -> None:
    """Without a certificate of a node, no route answers. With one, a server can only add itself
    under its own name.
    """
    cluster.start_all()
    place = cluster.directory / "tls"
    peer = cluster.nodes[0].peer
    authority = Authority.load(place)
    client = authority.for_client("n1")
    (tmp_path / "client.pem").write_bytes(client.certificate)
    (tmp_path / "client.key").write_bytes(client.key)
    for path in ROUTES:
        with pytest.raises((OSError, HTTPException)):
            post(peer, path, b"{}", context(place / CERTIFICATE))
        status, reason = post(
            peer,
            path,
            b"{}",
            context(place / CERTIFICATE, tmp_path / "client.pem", tmp_path / "client.key"),
        )
        assert status == 403, (path, reason)
    provide(authority, "n4", tmp_path / "n4")
    addition = {"operation": {"type": "add", "name": "n9", "address": "127.0.0.1:9"}}
    newcomer = context(
        place / CERTIFICATE, tmp_path / "n4" / "node.pem", tmp_path / "n4" / "node.key"
    )
    for change in (addition, {"operation": {"type": "remove", "member": "n3"}}):
        status, reason = post(peer, "/kvorum/v1/members", json.dumps(change).encode(), newcomer)
        assert status == 403
        assert json.loads(reason)["detail"] == "n4 is not a member, and can only add itself"


def test_a_server_without_a_certificate_does_not_start(cluster: Cluster) -> None:
    """It prints the command that creates a certificate."""
    cluster.start_all()
    stranger = cluster.newcomer("n4", cluster.nodes[0].peer)
    stranger.environ = {
        name: value
        for name, value in stranger.environ.items()
        if not name.startswith("KVORUM_PEER_TLS")
    }
    stranger.start()
    assert stranger.wait() == 2
    assert "kvorum tls node n4" in stranger.log()


def test_certificates_are_renewed_under_load(cluster: Cluster) -> None:
    """New certificates reach running nodes: no write fails."""
    cluster.start_all()
    leader = cluster.leader()
    for number in range(20):
        answer = subprocess.run(
            ["curl", "-sf", "-X", "PUT", "-d", str(number), f"{leader.url}/v1/kv/a"],
            capture_output=True,
            check=False,
        )
        assert answer.stdout == b"true"
        if number == 5:
            for node in cluster.nodes:
                directory = cluster.directory / "tls" / node.name
                (directory / "node.pem").unlink()
                provide(Authority.load(cluster.directory / "tls"), node.name, directory)
    wait_until(
        lambda: all("use the new certificate" in node.log() for node in cluster.nodes),
        "all nodes use their new certificates",
    )
