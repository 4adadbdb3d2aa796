"""The certificate authority (CA) and the certificates that it issues."""

import os
import ssl
import time
from datetime import timedelta
from pathlib import Path
from unittest import mock

import pytest
from cryptography import x509

from raft.transport.security import Contexts, certificate_names, load_contexts
from service.certificates import node_dir
from service.certificates.authority import (
    CERTIFICATE,
    KEY,
    NEXT,
    PREVIOUS,
    ROTATION_DELAY_SECONDS,
    Authority,
    AuthorityError,
    IssuedCertificate,
)

HOUR = timedelta(hours=1)


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority.create(tmp_path)


def shake_hands(server: ssl.SSLContext, client: ssl.SSLContext) -> tuple[str, ...]:
    """Let a client and a server authenticate each other, without a network.

    :returns: the names that the server sees in the client's certificate.
    """
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    server_side = server.wrap_bio(to_server, to_client, server_side=True)
    client_side = client.wrap_bio(to_client, to_server)
    for _ in range(4):
        for side in (client_side, server_side):
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                continue
    return certificate_names(server_side.getpeercert())


def test_a_client_can_not_use_its_certificate_as_a_node(
    authority: Authority, tmp_path: Path
) -> None:
    """A client certificate never identifies a node, even if the client has a node's name."""
    node_dir.ensure_certificate(authority, "n1", tmp_path / "n1")
    issued = authority.issue_client_certificate("n1")
    (tmp_path / "client.pem").write_bytes(issued.certificate)
    (tmp_path / "client.key").write_bytes(issued.key)
    client = load_contexts(
        tmp_path / "client.pem", tmp_path / "client.key", tmp_path / CERTIFICATE
    ).client
    node = load_contexts(*_files(tmp_path / "n1")).server
    assert shake_hands(node, client) == ()


def test_key_file_of_the_authority_is_owner_only_and_never_overwritten(
    authority: Authority, tmp_path: Path
) -> None:
    assert Authority.load(tmp_path).trusted == authority.trusted
    assert (tmp_path / KEY).stat().st_mode & 0o777 == 0o600
    with pytest.raises(AuthorityError, match="already contains a CA"):
        Authority.create(tmp_path)
    assert Authority.load(tmp_path).trusted == authority.trusted


def test_authority_can_be_created_again_after_an_interrupted_creation(tmp_path: Path) -> None:
    """The CA only counts as created once its key file exists."""
    Authority.create(tmp_path)
    (tmp_path / KEY).unlink()
    made = Authority.create(tmp_path)
    assert Authority.load(tmp_path).trusted == made.trusted


def test_certificates_are_renewed_in_time(authority: Authority, tmp_path: Path) -> None:
    """Renewal happens with a third of the lifetime left, or when the CA changes."""
    place = tmp_path / "n1"
    assert node_dir.ensure_certificate(authority, "n1", place, 90 * HOUR)
    first = (place / node_dir.CERTIFICATE).read_bytes()
    assert not node_dir.ensure_certificate(authority, "n1", place, 90 * HOUR)
    assert (place / node_dir.CERTIFICATE).read_bytes() == first

    with mock.patch.object(node_dir, "now", return_value=node_dir.now() + 61 * HOUR):
        assert node_dir.ensure_certificate(authority, "n1", place, 90 * HOUR)

    (tmp_path / "next").mkdir()
    assert node_dir.ensure_certificate(Authority.create(tmp_path / "next"), "n1", place)
    assert (place / node_dir.CERTIFICATE).read_bytes() != first


def test_renewed_certificate_keeps_its_host_names(authority: Authority, tmp_path: Path) -> None:
    """Clients connect to these hostnames, so renewal must preserve them."""
    place = tmp_path / "n1"
    node_dir.ensure_certificate(authority, "n1", place)
    assert node_dir.ensure_certificate(authority, "n1", place, hosts=["kv.example.org", "10.0.0.1"])
    assert not node_dir.ensure_certificate(authority, "n1", place, hosts=["10.0.0.1"])
    (place / node_dir.KEY).unlink()
    assert node_dir.ensure_certificate(authority, "n1", place)
    certificate = x509.load_pem_x509_certificate((place / node_dir.CERTIFICATE).read_bytes())
    assert node_dir.subject_alt_names(certificate) == {
        "n1",
        "localhost",
        "127.0.0.1",
        "::1",
        "kv.example.org",
        "10.0.0.1",
    }


@pytest.mark.gate
def test_nodes_trust_each_other_at_every_step_of_replacing_the_authority(
    authority: Authority, tmp_path: Path
) -> None:

    def contexts(name: str) -> Contexts:
        node_dir.ensure_certificate(Authority.load(tmp_path), name, tmp_path / name)
        return load_contexts(*_files(tmp_path / name))

    def settle(name: str) -> None:
        past = time.time() - ROTATION_DELAY_SECONDS
        os.utime(tmp_path / name, (past, past))

    node_dir.ensure_certificate(authority, "n1", tmp_path / "n1")
    first = contexts("n1"), contexts("n2")
    Authority.start_rotation(tmp_path)
    with pytest.raises(AuthorityError, match="rotation is already in progress"):
        Authority.start_rotation(tmp_path)
    with pytest.raises(AuthorityError, match="from the new CA yet"):
        Authority.finish_rotation(tmp_path)
    both = contexts("n1"), contexts("n2")
    settle(NEXT)
    new = contexts("n1"), contexts("n2")
    assert not authority.has_signed(
        x509.load_pem_x509_certificate((tmp_path / "n1" / node_dir.CERTIFICATE).read_bytes())
    )
    for older, newer in ((first, both), (both, new)):
        assert shake_hands(older[0].server, newer[1].client) == ("n2",)
        assert shake_hands(newer[0].server, older[1].client) == ("n2",)

    with pytest.raises(AuthorityError, match="their new certificates yet"):
        Authority.finish_rotation(tmp_path)
    settle(PREVIOUS)
    Authority.finish_rotation(tmp_path)
    with pytest.raises(AuthorityError, match="no CA rotation is in progress"):
        Authority.finish_rotation(tmp_path)
    last = contexts("n1"), contexts("n2")
    assert shake_hands(last[0].server, new[1].client) == ("n2",)
    with pytest.raises(ssl.SSLError):
        shake_hands(last[0].server, first[1].client)


def test_node_certificates_are_valid_for_ninety_days(authority: Authority) -> None:
    """Client certificates are valid for a year."""

    def days(issued: IssuedCertificate) -> int:
        found = x509.load_pem_x509_certificate(issued.certificate)
        return (found.not_valid_after_utc - found.not_valid_before_utc).days

    assert (
        days(authority.issue_node_certificate("n1")),
        days(authority.issue_client_certificate("app")),
    ) == (90, 365)


@pytest.mark.parametrize("content", [b"", b"nonsense"])
def test_error_for_a_damaged_authority_key_names_the_directory(
    tmp_path: Path, content: bytes
) -> None:
    Authority.create(tmp_path)
    (tmp_path / KEY).write_bytes(content)
    with pytest.raises(AuthorityError, match=f"the CA in {tmp_path} is corrupt"):
        Authority.load(tmp_path)


def _files(directory: Path) -> tuple[Path, Path, Path]:
    return (
        directory / node_dir.CERTIFICATE,
        directory / node_dir.KEY,
        directory / node_dir.AUTHORITY,
    )
