"""Mapping certificates from an external CA to node names."""

from pathlib import Path

import pytest
import trustme

from service.agent.certificates import Certificates
from service.certificates.naming import ANY_NODE, Certificate
from service.errors import SettingsInvalid
from service.settings import load

PEERS = "kvorum-peers.default.svc"


def mount(secret: Path, *names: str, key_type: trustme.KeyType = trustme.KeyType.ECDSA) -> None:
    """Install a certificate from an intermediate CA by swapping a symlink, as Kubernetes does."""
    root = trustme.CA()
    issued = root.create_child_ca().issue_cert(*names, key_type=key_type)
    version = secret / f"..{len(list(secret.iterdir()))}"
    version.mkdir()
    files = {
        "tls.crt": b"".join(pem.bytes() for pem in issued.cert_chain_pems),
        "tls.key": issued.private_key_pem.bytes(),
        "ca.crt": root.cert_pem.bytes(),
    }
    for name, content in files.items():
        (version / name).write_bytes(content)
        if not (secret / name).is_symlink():
            (secret / name).symlink_to(f"..data/{name}")
    (secret / "..next").symlink_to(version.name)
    (secret / "..next").replace(secret / "..data")


def start(secret: Path, *, shared: bool = False) -> Certificates:
    """Load the certificate as the node ``kvorum-0``."""
    flags = {
        "name": "kvorum-0",
        "peer_tls_cert": str(secret / "tls.crt"),
        "peer_tls_key": str(secret / "tls.key"),
        "peer_tls_ca": str(secret / "ca.crt"),
        "peer_tls_shared": str(shared).lower(),
    }
    return Certificates(load({}, flags=flags))


def counts_as(node: Certificates, *names: str, common: str = "") -> tuple[str, ...]:
    """Return the node names that a peer's certificate authenticates."""
    peer: Certificate = {
        "subjectAltName": [("DNS", name) for name in names],
        "subject": [[("commonName", common)]],
    }
    assert node.security is not None
    return node.security.naming(peer)


@pytest.mark.gate
def test_shared_certificate_mode_accepts_only_peers_with_identical_host_names(
    tmp_path: Path,
) -> None:
    """Overlapping names aren't enough. After a renewal, the node's new names apply."""
    mount(tmp_path, f"*.{PEERS}", "localhost", key_type=trustme.KeyType.RSA)
    node = start(tmp_path, shared=True)
    assert counts_as(node, "localhost", f"*.{PEERS}") == (ANY_NODE,)
    for other in (["localhost"], ["billing", "localhost"], [f"kvorum-1.{PEERS}"], []):
        assert not counts_as(node, *other)
    mount(tmp_path, "kvorum")
    node.poll()
    assert counts_as(node, "kvorum", "kv.example.org", common="kvorum") == (ANY_NODE,)
    assert not counts_as(node, "kvorum", "billing", common="billing")


def test_per_node_certificate_is_accepted_only_from_the_same_domain(tmp_path: Path) -> None:
    """The certificate may also list short hostnames and client-facing names."""
    mount(tmp_path, "kvorum-0.kvorum-peers", f"kvorum-0.{PEERS}", "kvorum.default.svc")
    node = start(tmp_path)
    assert counts_as(node, f"kvorum-1.{PEERS}", "kvorum.default.svc") == ("kvorum-1",)
    for other in ("kvorum-1", "kvorum-1.kvorum-peers.other.svc", f"*.{PEERS}"):
        assert not counts_as(node, other)
    assert not counts_as(node, f"kvorum-1.{PEERS}", f"kvorum-2.{PEERS}")


def test_certificate_that_names_several_nodes_authenticates_none_of_them(tmp_path: Path) -> None:
    """It isn't accepted as the shared certificate either."""
    mount(tmp_path, "kvorum-0", "localhost", "kv.example.org")
    node = start(tmp_path)
    assert counts_as(node, "kvorum-1", "localhost", "kv.example.org") == ("kvorum-1",)
    assert not counts_as(node, "kvorum-1", "kvorum-2")
    assert not counts_as(node, ANY_NODE)


@pytest.mark.parametrize(
    ("names", "shared", "reason"),
    [
        (["kvorum-0", "kvorum-1"], False, "several nodes .kvorum-0, kvorum-1.*PEER_TLS_SHARED"),
        ([f"*.{PEERS}"], False, "not for kvorum-0.*PEER_TLS_SHARED"),
        (["localhost", "10.0.0.1"], True, "a DNS name that only this cluster uses"),
    ],
)
def test_node_refuses_to_start_with_unsuitable_certificate_names(
    tmp_path: Path, names: list[str], shared: bool, reason: str
) -> None:
    mount(tmp_path, *names)
    with pytest.raises(SettingsInvalid, match=reason):
        start(tmp_path, shared=shared)
