"""The commands that the Helm chart's Jobs run, tested against a fake Kubernetes API."""

import json
import ssl
import threading
import time
import uuid
from base64 import b64decode
from collections.abc import Callable, Iterator
from copy import deepcopy
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from urllib3.util import create_urllib3_context

from service.certificates.node_dir import subject_alt_names
from service.cli import kubernetes, kubernetes_api

Objects = dict[str, Any]
"""The namespace's objects by ``kind/name``. An integer is an HTTP error status to return."""
SECRETS = ("kubernetes", "secrets", "--token=token", "--authority=authority", "--tls=tls")


def without_key_usage(authority: trustme.CA) -> bytes:
    """Return a CA's certificate in PEM format, but with no key usage, as MicroK8s issues it."""
    old = x509.load_pem_x509_certificate(authority.cert_pem.bytes())
    builder = x509.CertificateBuilder(
        old.issuer,
        old.subject,
        old.public_key(),
        old.serial_number,
        old.not_valid_before_utc.replace(tzinfo=None),
        old.not_valid_after_utc.replace(tzinfo=None),
        [extension for extension in old.extensions if extension.oid != x509.KeyUsage.oid],
    )
    key = load_pem_private_key(authority.private_key_pem.bytes(), None)
    return builder.sign(key, old.signature_hash_algorithm).public_bytes(Encoding.PEM)


@pytest.fixture
def objects(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Objects]:
    """Simulate running in a pod."""
    stored: Objects = {}

    class Handler(BaseHTTPRequestHandler):
        def answer(self) -> None:
            assert self.headers["Authorization"] == "Bearer account"
            key = self.path.split("/namespaces/shop/")[1]
            if self.command != "GET":
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                key += f"/{body['metadata']['name']}" if self.command == "POST" else ""
                assert (key in stored) == (self.command == "PUT")
                stored[key] = body
            found = stored.get(key, 404)
            content = json.dumps(found).encode()
            self.send_response_only(found if isinstance(found, int) else 200)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

        do_GET = do_POST = do_PUT = answer  # noqa: N815 - required by http.server

    authority = trustme.CA()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    (tmp_path / "ca.crt").write_bytes(without_key_usage(authority))
    (tmp_path / "token").write_text("account")
    (tmp_path / "namespace").write_text("shop")
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        monkeypatch.setattr(kubernetes_api, "ACCOUNT", tmp_path)
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(server.server_port))
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield stored
        server.shutdown()


def test_the_api_server_is_not_held_to_stricter_rules_than_kubectl_has(
    objects: Objects, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On Python 3.13, urllib3's default context rejects a CA that has no key usage."""

    def strict_context(**options: Any) -> ssl.SSLContext:
        context = create_urllib3_context(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr("urllib3.connection.create_urllib3_context", strict_context)
    objects["secrets/a"] = {"data": {}}
    assert kubernetes_api.Api().get("secrets", "a") == {"data": {}}
    trustme.CA().cert_pem.write_to_path(kubernetes_api.ACCOUNT / "ca.crt")
    with pytest.raises(kubernetes_api.KubernetesError, match="CERTIFICATE_VERIFY_FAILED"):
        kubernetes_api.Api().get("secrets", "a")


def changed(before: Objects, after: Objects) -> set[str]:
    """The keys of the objects that differ."""
    return {key for key in before | after if before.get(key) != after.get(key)}


@pytest.mark.gate
def test_secrets_are_created_once(kvorum: Callable[..., Any], objects: Objects) -> None:
    """Only the CA's Secret contains the CA key, and no secrets are printed."""
    ran = kvorum(*SECRETS, "--host=kvorum.shop.svc")
    assert ran.code == 0
    token = b64decode(objects["secrets/token"]["data"]["token"]).decode()
    assert token == str(uuid.UUID(token))
    assert token not in ran.out + ran.err
    files = {key: b64decode(text) for key, text in objects["secrets/tls"]["data"].items()}
    assert {key for key in files if b"PRIVATE" in files[key]} == {"tls.key"}
    certificate = x509.load_pem_x509_certificate(files["tls.crt"])
    certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(files["ca.crt"]))
    assert {"kvorum", "kvorum.shop.svc"} <= subject_alt_names(certificate)
    before = deepcopy(objects)
    assert kvorum(*SECRETS).code == 0
    assert objects == before


@pytest.mark.gate
@pytest.mark.parametrize(("days", "expected"), [(59, set()), (61, {"secrets/tls"})])
def test_only_an_old_certificate_is_renewed(
    kvorum: Callable[..., Any],
    objects: Objects,
    monkeypatch: pytest.MonkeyPatch,
    days: int,
    expected: set[str],
) -> None:
    """The token and the CA are unchanged."""
    kvorum(*SECRETS)
    before = deepcopy(objects)
    later = time.time() + days * 86_400
    monkeypatch.setattr(time, "time", lambda: later)
    assert kvorum(*SECRETS).code == 0
    assert changed(before, objects) == expected
    assert objects["secrets/tls"]["data"]["ca.crt"] == before["secrets/tls"]["data"]["ca.crt"]


@pytest.mark.parametrize(
    ("key", "replacement", "message"),
    [
        ("secrets/authority", 404, "the Secret authority is missing"),
        ("secrets/authority", {"data": {}}, "is corrupt"),
        ("secrets/tls", {"metadata": {"name": "tls"}}, "uses a different CA"),
        ("secrets/token", 403, "with status 403"),
    ],
)
def test_unusable_secret_is_not_overwritten(
    kvorum: Callable[..., Any], objects: Objects, key: str, replacement: object, message: str
) -> None:
    kvorum(*SECRETS)
    objects[key] = replacement
    before = deepcopy(objects)
    ran = kvorum(*SECRETS)
    assert (ran.code, objects) == (1, before)
    assert message in ran.err


def test_command_fails_outside_of_a_pod(
    kvorum: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The command never looks for other credentials."""
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    assert "only in a pod" in kvorum(*SECRETS).err


@pytest.mark.gate
@pytest.mark.parametrize(
    ("pods", "replicas", "outcome"),
    [
        ("", 3, "nothing"),
        ("+++", 3, "nothing"),
        ("+++", 5, "nothing"),
        ("-", 1, "nothing"),
        ("---", 3, "nothing"),
        ("+--", 3, "nothing"),
        ("++-", 3, "nothing"),
        ("-++++", 5, "nothing"),
        ("-+++-", 5, "nothing"),
        ("-++", 3, "refused"),
        ("+-+", 3, "refused"),
        ("-+-++", 5, "refused"),
        ("-++++", 3, "refused"),
        ("+++++", 3, "shrunk"),
        ("+++-+", 3, "shrunk"),
    ],
)
def test_prepare_command_checks_pod_readiness_before_changing_the_cluster(  # noqa: PLR0917  # parameters and fixtures
    kvorum: Callable[..., Any],
    objects: Objects,
    monkeypatch: pytest.MonkeyPatch,
    pods: str,
    replicas: int,
    outcome: str,
) -> None:
    """Each character in ``pods`` represents one pod's readiness. A failed resize fails the Job."""
    commands: list[list[str]] = []

    def fail(arguments: list[str]) -> int:
        commands.append(arguments)
        return 7

    monkeypatch.setattr(kubernetes, "run", fail)
    monkeypatch.setattr(kubernetes, "READY_TIMEOUT_SECONDS", 0)
    if pods:
        objects["statefulsets/kv"] = {"spec": {"replicas": len(pods)}}
    for number, sign in enumerate(pods):
        conditions = [{"type": "Ready", "status": str(sign == "+")}]
        objects[f"pods/kv-{number}"] = {"metadata": {}, "status": {"conditions": conditions}}
    ran = kvorum("kubernetes", "prepare", "kv", f"--replicas={replicas}")
    assert ran.code == {"nothing": 0, "refused": 1, "shrunk": 7}[outcome]
    keep = ["member", "keep", "--drain=15", "kv-0", "kv-1", "kv-2"]
    assert commands == ([keep] if outcome == "shrunk" else [])


@pytest.mark.usefixtures("objects")
def test_prepare_command_fails_on_a_misspelled_setting(kvorum: Callable[..., Any]) -> None:
    """The typo would otherwise prevent a node from starting."""
    prepare = "kubernetes", "prepare", "kv", "--replicas=3", "--setting=workers"
    assert kvorum(*prepare, "--setting=redis_url_file").code == 0
    ran = kvorum(*prepare, "--setting=wokers")
    assert (ran.code != 0, "wokers: no such setting" in ran.err) == (True, True)
