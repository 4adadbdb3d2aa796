"""Login on a real cluster: concurrency, logout, a hung provider, and Consul's CLI."""

import json
import logging
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest
import requests

from kvorum.cli.main import run
from service.domain.levels import FEATURE_LEVEL
from tests.support.acl_cluster import AclCluster
from tests.support.cluster import RELAXED_TIMEOUTS, Node, connection_owners
from tests.support.consul_server import ConsulServer, find_consul
from tests.support.identity_provider import CLIENT_SECRET, IdentityProvider
from tests.support.login_site import REDIRECT, auth_url, setup_requests
from tests.support.polling import WAIT_TIMEOUT_SECONDS, wait_until

log = logging.getLogger(__name__)

pytestmark = [pytest.mark.processes, pytest.mark.slow]
needs_consul = pytest.mark.skipif(not find_consul(), reason="Consul is not installed")

CROWD = 1_000


@pytest.fixture(scope="module")
def provider() -> Iterator[IdentityProvider]:
    """The identity provider shared by these tests."""
    with IdentityProvider() as made:
        yield made


@pytest.fixture(scope="module")
def cluster(
    tmp_path_factory: pytest.TempPathFactory, provider: IdentityProvider
) -> Iterator[AclCluster]:
    """Nodes that trust the provider. Their logs must have no JWT, secret or traceback."""
    made = AclCluster(tmp_path_factory.mktemp("login"), RELAXED_TIMEOUTS)
    try:
        made.start_all()
        wait_until(
            lambda: (
                made.call("GET", "cluster/status").json()["node"]["feature_level"] == FEATURE_LEVEL
            ),
            "the feature level",
        )
        for path, body in setup_requests(provider):
            made.call("PUT", f"acl/{path}", json=body).raise_for_status()
        made.call("PUT", "kv/shop/a", data="1").raise_for_status()
        yield made
        for text in ("eyJ", CLIENT_SECRET, "Traceback"):
            assert not any(text in node.log() for node in made.nodes)
    finally:
        made.kill_all()


def at_once(cluster: AclCluster, jwts: list[str], method: str = "ci") -> list[tuple[int, bytes]]:
    """Send logins to all nodes on separate connections before reading any response."""
    with ExitStack() as stack:
        connections = []
        for number in range(len(jwts)):
            address = cluster.nodes[number % 3].url.removeprefix("http://")
            connections.append(HTTPConnection(address, timeout=WAIT_TIMEOUT_SECONDS))
            stack.enter_context(closing(connections[-1])).connect()
        for connection, jwt in zip(connections, jwts, strict=True):
            body = json.dumps({"AuthMethod": method, "BearerToken": jwt})
            connection.request("POST", "/v1/acl/login", body)
        responses = (connection.getresponse() for connection in connections)
        return [(response.status, response.read()) for response in responses]


def get(node: Node, path: str, secret: str, **options: Any) -> requests.Response:
    """Read a path under ``/v1/``."""
    headers = {"X-Consul-Token": secret}
    return requests.get(f"{node.url}/v1/{path}", headers=headers, timeout=300, **options)


@pytest.mark.parametrize("subjects", [1, CROWD])
def test_simultaneous_logins_succeed_and_wake_no_query(
    cluster: AclCluster, provider: IdentityProvider, subjects: int
) -> None:
    """Even queries on the list of tokens keep waiting, until an operator creates a token."""
    jwts = [provider.jwt(sub=f"pod-{number % subjects}") for number in range(CROWD)]
    path = "acl/tokens?index=" + cluster.call("GET", "acl/tokens").headers["X-Consul-Index"]
    with ThreadPoolExecutor() as pool:
        queries = [pool.submit(get, node, path, cluster.token) for node in cluster.nodes]
        began = time.monotonic()
        replies = at_once(cluster, jwts)
        log.info("%d logins took %.1f s", CROWD, time.monotonic() - began)
        created = cluster.call("PUT", "acl/token", json={}).json()["CreateIndex"]
    assert {int(query.result().headers["X-Consul-Index"]) for query in queries} == {created}
    assert Counter(status for status, _ in replies) == {200: CROWD}
    tokens = [json.loads(body) for _, body in replies]
    assert len({token["AccessorID"] for token in tokens}) == subjects
    assert all(get(cluster.nodes[0], "kv/shop/a", token["SecretID"]).ok for token in tokens[::20])


def test_logout_ends_reads_queries_and_streams_on_all_nodes(
    cluster: AclCluster, provider: IdentityProvider
) -> None:
    """No key changes, so only the logout can end them. Another login of the identity continues."""
    secret, other = (
        json.loads(body)["SecretID"] for _, body in at_once(cluster, [provider.jwt()] * 2)
    )
    for node in cluster.nodes * 4:
        assert get(node, "kv/shop/a", secret).ok
        assert get(node, "kv/shop/a?stale", secret).ok
    with ThreadPoolExecutor() as pool:
        queries = [
            pool.submit(get, node, f"kv/shop/a?index={2**40}", secret) for node in cluster.nodes
        ]
        streams = [get(node, "watch?prefix=shop/", secret, stream=True) for node in cluster.nodes]
        began = time.monotonic()
        assert cluster.call("POST", "acl/logout", secret).ok
    assert [query.result().status_code for query in queries] == [403] * 3
    for node, stream in zip(cluster.nodes, streams, strict=True):
        assert stream.ok
        for _ in stream.iter_lines():
            assert time.monotonic() - began < WAIT_TIMEOUT_SECONDS, "the stream does not end"
        assert get(node, "kv/shop/a", secret).status_code == 403
        assert get(node, "kv/shop/a?stale", secret).status_code == 403
        assert get(node, "kv/shop/a", other).ok
        assert secret not in node.log()
    log.info("all nodes had refused the secret after %.2f s", time.monotonic() - began)


def test_revoking_a_person_ends_their_access_on_all_nodes(
    cluster: AclCluster, provider: IdentityProvider, capsys: pytest.CaptureFixture[str]
) -> None:
    """One command covers logins from before and after a change of name and groups."""
    rule = {"AuthMethod": "ci", "Selector": "oncall in list.groups", "BindType": "role"}
    assert cluster.call("PUT", "acl/role", json={"Name": "oncall"}).ok
    assert cluster.call("PUT", "acl/binding-rule", json=rule | {"BindName": "oncall"}).ok
    changes = [{}, {"email": "lovelace@example.com"}, {"groups": ["shop", "oncall"]}]
    jwts = [provider.jwt(sub="leaver", **claims) for claims in changes]
    secrets = [json.loads(body)["SecretID"] for _, body in at_once(cluster, jwts)]
    uses = [(node, secret) for node in cluster.nodes for secret in secrets]
    assert all(get(node, "kv/shop/a", secret).ok for node, secret in uses)
    streams = [get(node, "watch?prefix=shop/", secret, stream=True) for node, secret in uses]
    options = ["--http-addr", cluster.nodes[0].url, "--token", cluster.token]
    assert run(["acl", "login", "list", *options]) == 0
    assert capsys.readouterr().out.count("leaver") == 3

    began = time.monotonic()
    assert run(["acl", "login", "revoke", "leaver", *options]) == 0

    assert "3 logins for subject leaver\nthey can sign in again" in capsys.readouterr().err
    for (node, secret), stream in zip(uses, streams, strict=True):
        assert stream.ok
        for _ in stream.iter_lines():
            assert time.monotonic() - began < WAIT_TIMEOUT_SECONDS, "the stream does not end"
        assert get(node, "kv/shop/a", secret).status_code == 403
        assert get(node, "kv/shop/a?stale", secret).status_code == 403
    log.info("all nodes rejected all secrets after %.2f s", time.monotonic() - began)


def test_repeated_logins_leave_no_secret_behind(
    cluster: AclCluster, provider: IdentityProvider, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A login revokes the one it replaces, and a logout revokes those of all its addresses."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    saved = tmp_path / "kvorum/logins"
    (jwt := tmp_path / "jwt").write_text(provider.jwt(sub="repeated"))
    first, second, _ = (node.url for node in cluster.nodes)
    secrets = set()
    for url in (first, first, second):
        assert run(["login", "ci", "--jwt-file", str(jwt), "--http-addr", url]) == 0
        secrets.update(path.read_text() for path in saved.iterdir())
    assert run(["logout", "--http-addr", f"{first},{second}"]) == 0
    assert [cluster.call("GET", "kv/shop/a", secret).status_code for secret in secrets] == [403] * 3
    assert not list(saved.iterdir())


def test_flood_at_a_hanging_provider_stops_no_other_login(
    cluster: AclCluster, provider: IdentityProvider
) -> None:
    """JWTs with unknown keys share one fetch, which times out even if bytes keep arriving."""
    with IdentityProvider() as slow, ThreadPoolExecutor() as pool:
        assert cluster.call("PUT", "acl/auth-method", json=slow.jwt_method("slow")).ok
        slow.hangs = True
        slow.requested.clear()
        jwts = [provider.jwt(iss=slow.url), "junk"] * (CROWD // 2)
        flood = pool.submit(at_once, cluster, jwts, "slow")
        wait_until(lambda: slow.requested, "a node asks the provider")
        assert [status for status, _ in at_once(cluster, [provider.jwt()] * 3)] == [200] * 3
        assert cluster.call("PUT", "kv/shop/b", data="1").ok
        assert {status for status, _ in flood.result()} <= {403, 503}
        assert len(slow.requested) < CROWD / 10


def test_endless_userinfo_response_fails_the_sign_in(
    cluster: AclCluster, provider: IdentityProvider, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The timeout covers the whole request, so a trickle of bytes doesn't extend it."""
    monkeypatch.delitem(provider.person, "email")
    monkeypatch.setattr(provider, "hanging_paths", {"/userinfo"})
    start = cluster.call("GET", auth_url(REDIRECT).removeprefix("/v1/")).json()
    redirect = requests.get(start["AuthURL"], allow_redirects=False, timeout=WAIT_TIMEOUT_SECONDS)
    body = {
        "AuthMethod": "staff",
        "RedirectURI": REDIRECT,
        "Code": parse_qs(urlsplit(redirect.headers["Location"]).query)["code"][0],
        "Verifier": start["Verifier"],
    }
    problem = cluster.call("POST", "acl/oidc/callback", json=body).json()
    assert problem["type"].endswith("userinfo-failed")
    assert "timed out after 5 seconds" in problem["detail"]


def test_every_worker_has_the_keys_before_an_outage(cluster: AclCluster) -> None:
    """A node that has had no login yet verifies JWTs while the provider is down."""
    workers = {pid for node in cluster.nodes for pid in node.worker_pids()}
    fetched: set[int] = set()

    # Counting requests isn't enough, since the worker that creates the method may fetch twice.
    def record_worker(path: str, port: int) -> None:
        if path == "/keys":
            fetched.update(connection_owners(workers, port, brief.server.server_port))

    with IdentityProvider() as brief:
        brief.on_request = record_worker
        assert cluster.call("PUT", "acl/auth-method", json=brief.jwt_method("brief")).ok
        wait_until(lambda: fetched == workers, "every worker has fetched the keys")
    assert all(
        b"verified claims" in body for _, body in at_once(cluster, [brief.jwt()] * 6, "brief")
    )


@needs_consul
def test_consul_manages_methods_and_logs_in(
    cluster: AclCluster, provider: IdentityProvider, tmp_path: Path
) -> None:
    """This uses the real Consul CLI."""
    consul = partial(ConsulServer(find_consul(), tmp_path).command, url=cluster.nodes[1].url)
    acl = partial(consul, "acl", token=cluster.token)
    config = json.dumps(provider.jwt_method("pods")["Config"])
    acl("auth-method", "create", "-name=pods", "-type=jwt", f"-config={config}")
    assert "5m0s" in acl("auth-method", "update", "-name=pods", "-max-token-ttl=5m")
    rule = acl(
        "binding-rule",
        "create",
        "-method=pods",
        "-bind-type=role",
        "-bind-name=shop",
        "-selector=value.sub==bob",
    )
    acl(
        "binding-rule",
        "update",
        f"-id={rule.split()[1]}",
        "-bind-type=role",
        "-selector=value.sub==ada",
    )
    jwt = tmp_path / "jwt"
    sink = tmp_path / "sink"
    jwt.write_text(provider.jwt())
    consul(
        "login", "-method=pods", f"-bearer-token-file={jwt}", f"-token-sink-file={sink}", token=""
    )
    assert consul("kv", "get", "shop/a", token=sink.read_text()) == "1\n"
    consul("logout", token=sink.read_text())
    assert cluster.call("GET", "kv/shop/a", sink.read_text()).status_code == 403


@needs_consul
def test_snapshot_of_consul_names_the_methods_that_a_restore_skips(
    provider: IdentityProvider, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The operator learns which auth methods to create again."""
    consul = ConsulServer(find_consul(), tmp_path)
    config = json.dumps({"JWTValidationPubKeys": [provider.public_pem()]})
    archive = str(tmp_path / "consul.snap")
    try:
        consul.start()
        command = partial(consul.command, token=consul.token)
        command("acl", "auth-method", "create", "-name=pods", "-type=jwt", f"-config={config}")
        command("snapshot", "save", archive)
    finally:
        consul.stop()
    assert run(["snapshot", "inspect", archive]) == 0
    assert "jwt or oidc: pods" in " ".join("".join(capsys.readouterr()).replace("'", "").split())
