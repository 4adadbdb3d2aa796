"""Certificate validation in the CLI, the agent, and the web workers."""

import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from shutil import copytree

import pytest
import trustme
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from service.agent.certificates import Certificates
from service.certificates import authority as authorities
from service.certificates import node_dir
from service.certificates.authority import Authority
from service.errors import SettingsInvalid
from service.settings import Settings, load
from service.settings.rules import https_files
from service.worker.certificate import Certificate

DAY = timedelta(days=1)
Spoil = Callable[[Path], object]


@contextmanager
def clock_ahead(days: float) -> Iterator[None]:
    """Skew the CA's clock while it issues certificates."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(authorities, "now", lambda: datetime.now(UTC) + days * DAY)
        yield


@pytest.fixture
def place(tmp_path: Path) -> Path:
    """Return a directory with a valid certificate for ``n1``. Its parent contains the CA."""
    node_dir.ensure_certificate(Authority.create(tmp_path), "n1", tmp_path / "n1")
    return tmp_path / "n1"


def settings(place: Path, **more: str) -> Settings:
    """The settings of ``n1``, with HTTPS."""
    flags = {"name": "n1", "api_tls_bind": "127.0.0.1:1", **node_dir.tls_settings(place), **more}
    return load({}, flags=flags)


def issue(place: Path, name: str = "n1", days_ahead: float = 0, days: int = 90) -> None:
    """Replace the certificate and the key."""
    with clock_ahead(days_ahead):
        install(place, *Authority.load(place.parent).issue_node_certificate(name, days * DAY))


def install(place: Path, certificate: bytes, key: bytes) -> None:
    """Write a certificate and a key."""
    authorities.write(place / node_dir.CERTIFICATE, certificate)
    authorities.write(place / node_dir.KEY, key)


def of_other_authority(place: Path, trusted: str = "", name: str = "n1") -> None:
    """Install a certificate from an intermediate CA, trusting ``root`` or ``middle``."""
    root = trustme.CA()
    middle = root.create_child_ca()
    issued = middle.issue_cert(name)
    chain = b"".join(pem.bytes() for pem in issued.cert_chain_pems)
    install(place, chain, issued.private_key_pem.bytes())
    if trusted:
        {"root": root, "middle": middle}[trusted].cert_pem.write_to_path(place / node_dir.AUTHORITY)


def only_for_servers(place: Path) -> None:
    """Install a certificate that isn't valid for client authentication."""
    names = x509.SubjectAlternativeName([x509.DNSName("n1")])
    usages = [ExtendedKeyUsageOID.SERVER_AUTH]
    install(place, *Authority.load(place.parent)._issue("n1", DAY, usages, names))


def with_other_key(place: Path) -> None:
    """Replace only the key."""
    authorities.write(
        place / node_dir.KEY, Authority.load(place.parent).issue_node_certificate("n1").key
    )


NEVER_WORKS: list[tuple[Spoil, str]] = [
    (lambda place: issue(place, "n2"), "node.pem is for n2, not for n1"),
    (lambda place: issue(place, "n11.example.com"), "is for n11.example.com, not for n1"),
    (lambda place: of_other_authority(place, "root", "*.example.com"), "is for *.example.com"),
    (of_other_authority, "node.pem was not issued by a CA in"),
    (lambda place: of_other_authority(place, "middle"), "add the root CA to"),
    (only_for_servers, "serverAuth and clientAuth"),
    (with_other_key, "node.key can't be used with the certificate"),
    (lambda place: (place / node_dir.KEY).unlink(), "node.key can't be read"),
    (lambda place: (place / node_dir.CERTIFICATE).write_text("x"), "node.pem contains no valid"),
]
WRONG_TIME: list[tuple[Spoil, str]] = [
    (lambda place: issue(place, days_ahead=-100), "node.pem expired on 20"),
    (lambda place: issue(place, days_ahead=70), "node.pem is not valid before 20"),
]


@pytest.mark.parametrize(("spoil", "reason"), NEVER_WORKS + WRONG_TIME)
def test_unusable_certificate_is_reported_and_replaced(
    place: Path, spoil: Spoil, reason: str
) -> None:
    spoil(place)
    assert reason in node_dir.certificate_error(place, "n1")
    assert node_dir.ensure_certificate(Authority.load(place.parent), "n1", place)
    assert not node_dir.certificate_error(place, "n1")


@pytest.mark.parametrize(("spoil", "reason"), NEVER_WORKS)
def test_node_refuses_to_start_with_an_invalid_certificate(
    place: Path, spoil: Spoil, reason: str
) -> None:
    spoil(place)
    with pytest.raises(SettingsInvalid, match=r"^peer_tls_cert: ") as raised:
        Certificates(settings(place))
    assert reason in str(raised.value)


def test_an_intermediate_authority_works(place: Path) -> None:
    """The node trusts the root CA, and its certificate file includes the intermediate."""
    of_other_authority(place, "root")
    assert Certificates(settings(place)).warnings == []


@pytest.mark.gate
@pytest.mark.parametrize(("spoil", "reason"), WRONG_TIME)
def test_node_with_an_expired_certificate_starts_and_waits(
    place: Path, spoil: Spoil, reason: str
) -> None:
    """Fixing the clock or renewing the certificate doesn't need a restart, so the node only
    warns.
    """
    spoil(place)
    found = Certificates(settings(place))
    assert [reason in text for text in found.warnings] == [True]
    issue(place)
    found.poll()
    assert found.warnings == []


@pytest.mark.slow
@pytest.mark.parametrize(("spoil", "reason"), NEVER_WORKS + WRONG_TIME)
def test_node_keeps_its_loaded_certificate_if_the_file_becomes_invalid(
    place: Path, spoil: Spoil, reason: str
) -> None:
    """This applies to peer TLS and HTTPS. The warning clears once the file is fixed."""
    good = copytree(place, place.parent / "good")
    agent = Certificates(settings(place))
    worker = Certificate(https_files(settings(place)))

    def in_use() -> tuple[ssl.SSLContext, ssl.SSLContext]:
        agent.poll()
        worker.reload_if_changed()
        return agent.security.client, worker._context

    first = in_use()
    spoil(place)
    assert in_use() == first
    assert [reason in text for text in agent.warnings] == [True]
    for file in good.iterdir():
        authorities.write(place / file.name, file.read_bytes())
    assert set(in_use()).isdisjoint(first)
    assert agent.warnings == []


@pytest.mark.parametrize("days", [13, 15])
@pytest.mark.parametrize("file", ["n1/node.pem", "n1/authority.pem", "web/node.pem", "users.pem"])
def test_node_warns_two_weeks_before_expiry(tmp_path: Path, file: str, days: int) -> None:

    def lifetime(name: str) -> timedelta:
        return DAY * (days if name == file else 90)

    authority = Authority.create(tmp_path, lifetime("n1/authority.pem"))
    node_dir.ensure_certificate(authority, "n1", tmp_path / "n1", lifetime("n1/node.pem"))
    node_dir.ensure_certificate(authority, "web", tmp_path / "web", lifetime("web/node.pem"))
    users = Authority.create(tmp_path / "web", lifetime("users.pem"))
    (tmp_path / "users.pem").write_bytes(users.trusted)
    https = {"cert": "web/node.pem", "key": "web/node.key", "client_ca": "users.pem"}
    more = {f"api_tls_{name}": str(tmp_path / path) for name, path in https.items()}
    found = Certificates(settings(tmp_path / "n1", **more))
    assert [f"{file} expires on" in text for text in found.warnings] == [True] * (days < 14)
    end = datetime.fromtimestamp(found.metrics["certificate_expiry_timestamp_seconds"], UTC)
    assert round((end - datetime.now(UTC)) / DAY) == days
