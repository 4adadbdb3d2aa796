"""Tests for peer port authentication in a real cluster."""

import json
import ssl
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

import pytest

from service.certificates.authority import CERTIFICATE, Authority
from service.certificates.node_dir import ensure_certificate
from tests.support.closed_port import CLOSED_ADDRESS
from tests.support.cluster import Cluster
from tests.support.peer_port import ROUTES
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(120)]


def post(peer: str, path: str, body: bytes, context: ssl.SSLContext) -> tuple[int, str]:
    """Send a request to the peer port."""
    host, _, port = peer.partition(":")
    connection = HTTPSConnection(host, int(port), timeout=30, context=context)
    try:
        connection.request("POST", path, body)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    finally:
        connection.close()


def context(
    authority: Path, certificate: Path | None = None, key: Path | None = None
) -> ssl.SSLContext:
    """Build a client TLS context."""
    made = ssl.create_default_context(cafile=authority)
    made.check_hostname = False
    if certificate is not None:
        made.load_cert_chain(certificate, key)
    return made


def test_peer_port_refuses_clients_without_a_node_certificate(
    shared: Cluster, tmp_path: Path
) -> None:
    """Even with a node certificate, a server can only add itself under its own name."""
    place = shared.directory / "tls"
    peer = shared.nodes[0].peer
    authority = Authority.load(place)
    client = authority.issue_client_certificate("n1")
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
    ensure_certificate(authority, "n4", tmp_path / "n4")
    addition = {"operation": {"type": "add", "name": "n9", "address": CLOSED_ADDRESS}}
    newcomer = context(
        place / CERTIFICATE, tmp_path / "n4" / "node.pem", tmp_path / "n4" / "node.key"
    )
    for change in (addition, {"operation": {"type": "remove", "member": "n3"}}):
        status, reason = post(peer, "/kvorum/v1/members", json.dumps(change).encode(), newcomer)
        assert status == 403
        assert json.loads(reason)["detail"] == "n4 is not a member, and can only add itself"


def test_certificates_are_renewed_under_load(shared: Cluster) -> None:
    """Running nodes load the new certificates without failing any writes."""
    for node in shared.nodes:
        directory = shared.directory / "tls" / node.name
        (directory / "node.pem").unlink()
        ensure_certificate(Authority.load(shared.directory / "tls"), node.name, directory)

    def renewed() -> bool:
        done = all("reloaded the peer certificate" in node.log() for node in shared.nodes)
        assert [node.put("a", b"1").text for node in shared.nodes] == ["true"] * 3
        return done

    wait_until(renewed, "all nodes use their new certificates")
