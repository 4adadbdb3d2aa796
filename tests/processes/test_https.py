"""Tests for HTTPS client certificates, tokens, and certificate reloading on a real node."""

import os
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
import uuid
from pathlib import Path
from shutil import copytree

import consul
import consul_kv
import pytest

from kvorum import Client, ClientError
from service.certificates.authority import Authority
from service.certificates.node_dir import ensure_certificate
from tests.support.cluster import Cluster, free_ports
from tests.support.consul_server import find_consul
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(120)]

CONSUL = find_consul()
KVORUM = str(Path(sys.executable).with_name("kvorum"))


def variables(tls: Path, url: str, token: str) -> dict[str, str]:
    """The environment of a client with a certificate."""
    issued = Authority.load(tls).issue_client_certificate("app")
    (tls / "client.pem").write_bytes(issued.certificate)
    (tls / "client.key").write_bytes(issued.key)
    return {
        "CONSUL_HTTP_ADDR": url,
        "CONSUL_HTTP_TOKEN": token,
        "CONSUL_CACERT": str(tls / "authority.pem"),
        "CONSUL_CLIENT_CERT": str(tls / "client.pem"),
        "CONSUL_CLIENT_KEY": str(tls / "client.key"),
    }


def test_https_client_needs_a_certificate_and_a_token(tmp_path: Path) -> None:
    port = free_ports(1)[0]
    token = str(uuid.uuid4())
    cluster = Cluster(
        tmp_path,
        1,
        {
            "KVORUM_API_TLS_BIND": f"127.0.0.1:{port}",
            "KVORUM_API_TLS_CLIENT_CA": str(tmp_path / "tls/authority.pem"),
            "KVORUM_API_HTTP": "false",
            "KVORUM_ACL_ENABLED": "true",
            "KVORUM_ACL_DEFAULT_POLICY": "deny",
            "KVORUM_ACL_INITIAL_MANAGEMENT": token,
        },
    )
    node = cluster.nodes[0]
    url = f"https://localhost:{port}"
    environ = variables(tmp_path / "tls", url, token)
    try:
        node.start()
        with Client(environ=environ) as client:
            wait_until(lambda: _is_ready(client), f"the node is ready: {node.log()[-2000:]}")
            client.put("a", b"x" * 100_000)
            entry = client.get("a")
            assert entry is not None
            assert entry.value == b"x" * 100_000
        with (
            Client(environ=environ | {"CONSUL_HTTP_TOKEN": ""}) as client,
            pytest.raises(ClientError, match="403"),
        ):
            client.get("a")
        with (
            Client(environ=environ | {"CONSUL_CLIENT_CERT": "", "CONSUL_CLIENT_KEY": ""}) as client,
            pytest.raises(ClientError, match="certificate"),
        ):
            client.get("a")

        healthy = subprocess.run(
            [KVORUM, "healthcheck", "--timeout", "60"], env=os.environ | node.environ, check=False
        )
        assert healthy.returncode == 0
        _check_health_as_if_invited(node.environ, tmp_path)
        _use_programs(environ)
        _use_py_consul(environ, port)
        _use_consul_kv(environ)

        before = node.log().count("reloaded the HTTPS certificate")
        ensure_certificate(
            Authority.load(tmp_path / "tls"), "n1", tmp_path / "tls/n1", hosts=["kv.test"]
        )
        wait_until(
            lambda: node.log().count("reloaded the HTTPS certificate") > before,
            "the worker has the new certificate",
        )
        with Client(environ=environ | {"CONSUL_TLS_SERVER_NAME": "kv.test"}) as client:
            assert client.get("b" if CONSUL else "a") is not None
    finally:
        cluster.kill_all()


def _use_programs(environ: dict[str, str]) -> None:
    """Read with curl. Write and read with Consul's command line."""
    url = environ["CONSUL_HTTP_ADDR"]
    token = environ["CONSUL_HTTP_TOKEN"]
    asked = ["curl", "-sS", "--fail", "--cacert", environ["CONSUL_CACERT"]]
    shown = ["--cert", environ["CONSUL_CLIENT_CERT"], "--key", environ["CONSUL_CLIENT_KEY"]]
    header = ["-H", f"X-Consul-Token: {token}"]
    answer = subprocess.check_output([*asked, *shown, *header, f"{url}/v1/kv/a?raw"])
    assert answer == b"x" * 100_000
    if CONSUL:
        argv = [CONSUL, "kv", "put", "b", "from consul"]
        subprocess.run(argv, env=os.environ | environ, check=True)
        argv = [CONSUL, "kv", "get", "b"]
        assert subprocess.check_output(argv, env=os.environ | environ) == b"from consul\n"


def _use_py_consul(environ: dict[str, str], port: int) -> None:
    """Write and read with py-consul. A write without the token is refused."""
    token = environ["CONSUL_HTTP_TOKEN"]
    client = consul.Consul(
        host="localhost",
        port=port,
        scheme="https",
        verify=environ["CONSUL_CACERT"],
        cert=(environ["CONSUL_CLIENT_CERT"], environ["CONSUL_CLIENT_KEY"]),
    )
    with client.http.session:
        assert client.kv.put("c", "from py-consul", token=token)
        assert client.kv.get("c", token=token)[1]["Value"] == b"from py-consul"
        with pytest.raises(consul.ACLPermissionDenied):
            client.kv.put("c", "without a token")


def _use_consul_kv(environ: dict[str, str]) -> None:
    """Write and read with consul-kv. It has no options for TLS or tokens, so urllib adds both."""
    context = ssl.create_default_context(cafile=environ["CONSUL_CACERT"])
    context.verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13
    context.load_cert_chain(environ["CONSUL_CLIENT_CERT"], environ["CONSUL_CLIENT_KEY"])
    opener = urllib.request.build_opener(urllib.request.HTTPSHandler(context=context))
    client = consul_kv.Connection(endpoint=f"{environ['CONSUL_HTTP_ADDR']}/v1/")
    urllib.request.install_opener(opener)
    try:
        with pytest.raises(urllib.error.HTTPError, match="403") as refused:
            client.put("d", "without a token")
        refused.value.close()
        opener.addheaders = [("X-Consul-Token", environ["CONSUL_HTTP_TOKEN"])]
        client.put("d", "from consul-kv")
        assert client.get("d") == {"d": "from consul-kv"}
    finally:
        urllib.request.install_opener(None)


def _is_ready(client: Client) -> bool:
    try:
        return client.ready()[0]
    except ClientError:
        return False


def _check_health_as_if_invited(environ: dict[str, str], directory: Path) -> None:
    """Check that the health check uses the settings file's port and the invitation's certificate.

    The node rejects the first certificate that the health check tries.
    """
    copytree(directory / "tls/n1", directory / "invited/tls")
    ensure_certificate(Authority.create(directory / "invited"), "web", directory / "web")
    (directory / "kvorum.toml").write_text(
        f'api_http = false\napi_tls_bind = "{environ["KVORUM_API_TLS_BIND"]}"\n'
        f'api_tls_cert = "{directory}/web/node.pem"\napi_tls_key = "{directory}/web/node.key"\n'
    )
    subprocess.run(
        [KVORUM, "healthcheck", "--timeout", "60", "--config-file", directory / "kvorum.toml"],
        env={"KVORUM_DATA_DIR": str(directory / "invited")},
        check=True,
    )


def test_a_certificate_that_can_not_be_used_stops_the_start(tmp_path: Path) -> None:
    """The error names the files."""
    cluster = Cluster(
        tmp_path,
        1,
        {
            "KVORUM_API_TLS_BIND": f"127.0.0.1:{free_ports(1)[0]}",
            "KVORUM_API_TLS_CERT": str(tmp_path / "none.pem"),
            "KVORUM_API_TLS_KEY": str(tmp_path / "none.key"),
        },
    )
    node = cluster.nodes[0]
    node.start()
    assert node.wait() == 2
    assert f"api_tls_cert: {tmp_path}/none.pem can't be read" in node.log()
