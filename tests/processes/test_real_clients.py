"""Terraform, Vault, Ansible and Traefik work unchanged with three nodes and ACLs.

The tests are in one file, so that they share their cluster. ``requirements/conda.txt`` has the
versions of the programs.
"""

import shutil
import sys
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import requests

from tests.support.acl_cluster import AclCluster, documented_rules
from tests.support.balancer import first_code_block
from tests.support.cluster import REQUEST_SECONDS, Node, free_ports
from tests.support.installed import Program
from tests.support.polling import wait_until

pytestmark = pytest.mark.processes
FILES = Path(__file__).with_name("real_clients")


def address_of(node: Node) -> str:
    """The host and the port of a node's API."""
    return node.url.removeprefix("http://")


def stored(cluster: AclCluster, prefix: str) -> dict[str, str]:
    """Return the keys under a prefix, with the prefix removed."""
    response = cluster.call("GET", f"kv/{prefix}?recurse")
    return {
        entry["Key"].removeprefix(prefix): b64decode(entry["Value"] or "").decode()
        for entry in ([] if response.status_code == 404 else response.json())
    }


@pytest.fixture
def terraform(with_acls: AclCluster, tmp_path: Path) -> Program:
    """Terraform after ``init``. The provider and the state use different nodes and tokens."""
    program = Program(
        "terraform",
        tmp_path,
        CHECKPOINT_DISABLE="1",
        TF_CLI_ARGS="-no-color",
        CONSUL_HTTP_ADDR=address_of(with_acls.nodes[1]),
        CONSUL_HTTP_TOKEN=with_acls.new_token(
            'key_prefix "tf/" { policy = "write" } acl = "write"'
        ),
    )
    plugins = program.path.parents[1] / "plugins"
    if not any(plugins.rglob("terraform-provider-consul*")):
        pytest.skip("needs Terraform and its Consul provider from requirements/conda.txt")
    state_token = with_acls.new_token(
        'key_prefix "terraform/" { policy = "write" } session_prefix "" { policy = "write" }'
    )
    shutil.copy(FILES / "main.tf", tmp_path)
    program.run(
        "init",
        f"-plugin-dir={plugins}",
        f"-backend-config=address={address_of(with_acls.nodes[2])}",
        f"-backend-config=access_token={state_token}",
    )
    return program


def test_terraform_creates_updates_and_destroys(with_acls: AclCluster, terraform: Program) -> None:
    """The plan after each apply is empty. An apply also repairs changes that were made by hand."""

    def apply(edition: str) -> str:
        terraform.run("apply", "-auto-approve", f"-var=edition={edition}")
        terraform.run("plan", "-detailed-exitcode", f"-var=edition={edition}")
        assert stored(with_acls, "tf/") == {
            "edition": edition,
            f"app/{edition}": "1",
            "app/empty": "",
            "app/a b/ü": "two\nlines",
        }
        state = with_acls.call("GET", "kv/terraform/state?raw").json()
        token: str = state["outputs"]["token"]["value"]
        assert with_acls.call("GET", f"kv/tf/app/{edition}?raw", token).text == "1"
        assert with_acls.call("GET", "kv/tf/edition", token).status_code == 403
        return token

    token = apply("first")
    assert apply("second") == token

    accessor = with_acls.call("GET", "acl/token/self", token).json()["AccessorID"]
    assert with_acls.call("DELETE", f"acl/token/{accessor}").ok
    assert with_acls.call("PUT", "kv/tf/app/stray").ok
    token = apply("second")

    terraform.run("destroy", "-auto-approve")
    assert stored(with_acls, "tf/") == {}
    assert with_acls.call("GET", "acl/token/self", token).status_code == 403
    for kind in "policies", "roles":
        assert "tf-app" not in [row["Name"] for row in with_acls.call("GET", f"acl/{kind}").json()]


def test_terraform_locks_its_state(with_acls: AclCluster, terraform: Program) -> None:
    """A plan fails while an apply waits for its confirmation, and works afterwards."""
    with terraform.running("apply") as holder:
        wait_until(lambda: "Enter a value" in terraform.log.read_text(), "Terraform asks")
        refusal = terraform.run("plan", exit_code=1)
        assert "Error acquiring the state lock" in refusal
        assert "OperationTypeApply" in refusal
        holder.communicate(b"no\n")
    terraform.run("plan")
    assert stored(with_acls, "terraform/state/") == {}


@contextmanager
def vault_server(directory: Path, node: Node, token: str) -> Iterator[str]:
    """Run a sealed Vault with the guide's storage configuration, and yield its API URL."""
    vault = Program("vault", directory, CONSUL_HTTP_TOKEN=token)
    api, peer = (f"127.0.0.1:{port}" for port in free_ports(2))
    storage = first_code_block("integrations.md#Vault", "hcl").replace(
        "127.0.0.1:8500", address_of(node)
    )
    (directory / "vault.hcl").write_text(f"""{storage}
        disable_mlock = true
        api_addr = "http://{api}"
        cluster_addr = "https://{peer}"
        listener "tcp" {{
          address = "{api}"
          cluster_address = "{peer}"
          tls_disable = true
        }}""")
    with vault.running("server", "-config=vault.hcl"):
        url = f"http://{api}/v1"
        wait_until(lambda: requests.get(f"{url}/sys/init", timeout=REQUEST_SECONDS), "Vault runs")
        yield url


def test_vault_stores_secrets_and_fails_over(with_acls: AclCluster, tmp_path: Path) -> None:
    """Only one of two servers is active. When it is sealed, the other one serves its secrets."""
    token = with_acls.new_token(documented_rules("integrations.md#Vault"))
    with (
        vault_server(tmp_path / "first", with_acls.nodes[1], token) as first,
        vault_server(tmp_path / "second", with_acls.nodes[2], token) as second,
        requests.Session() as http,
    ):
        keys = http.put(f"{first}/sys/init", json={"secret_shares": 1, "secret_threshold": 1})
        http.headers["X-Vault-Token"] = keys.json()["root_token"]
        unseal = {"key": keys.json()["keys"][0]}
        assert http.put(f"{first}/sys/unseal", json=unseal).ok
        wait_until(lambda: http.get(f"{first}/sys/health"), "the first server is active")
        assert http.put(f"{second}/sys/unseal", json=unseal).ok

        assert http.put(f"{first}/sys/mounts/secret", json={"type": "kv"}).ok
        for name in "kept", "deleted":
            assert http.put(f"{first}/secret/{name}", json={"password": name}).ok
        assert http.delete(f"{first}/secret/deleted").ok
        assert http.get(f"{second}/sys/health").json()["standby"]

        assert http.put(f"{first}/sys/seal").ok
        wait_until(lambda: http.get(f"{second}/sys/health"), "the second server is active")
        assert http.get(f"{second}/secret?list=true").json()["data"] == {"keys": ["kept"]}
        assert http.get(f"{second}/secret/kept").json()["data"] == {"password": "kept"}


def test_ansible_manages_keys_policies_and_tokens(with_acls: AclCluster, tmp_path: Path) -> None:
    """The modules report a change only if they have made one. The playbook asserts this."""
    ansible = Program("ansible-playbook", tmp_path, ANSIBLE_PIPELINING="1")
    token = with_acls.new_token('key_prefix "ansible/" { policy = "write" } acl = "write"')
    port = with_acls.nodes[1].url.rpartition(":")[2]
    assert with_acls.call("PUT", "kv/ansible/old", data="1").ok
    # The KV module needs py-consul, which is installed in the test interpreter.
    variables = f"port={port} token={token} ansible_python_interpreter={sys.executable}"
    ansible.run(str(FILES / "playbook.yml"), "--extra-vars", variables)
    assert stored(with_acls, "ansible/") == {"colour": "grün"}


def test_traefik_follows_its_routes(with_acls: AclCluster, tmp_path: Path) -> None:
    """Using the guide's token, Traefik picks up a route's creation, update, and removal."""
    token = with_acls.new_token(documented_rules("integrations.md#Traefik"))
    traefik = Program("traefik", tmp_path, CONSUL_HTTP_TOKEN=token)
    front = f"127.0.0.1:{free_ports(1)[0]}"
    routers = "kv/traefik/http/routers"

    def routed() -> list[str]:
        paths = "kept", "old", "new"
        return [path for path in paths if requests.get(f"http://{front}/{path}", timeout=30)]

    for name in "kept", "old":
        assert with_acls.call("PUT", f"{routers}/{name}/rule", data=f"Path(`/{name}`)").ok
        assert with_acls.call("PUT", f"{routers}/{name}/service", data="ping@internal").ok
    with traefik.running(
        "--global.checknewversion=false",
        "--ping.manualrouting",
        "--ping.entrypoint=web",
        f"--entrypoints.web.address={front}",
        f"--providers.consul.endpoints={address_of(with_acls.nodes[2])}",
        "--providers.providersthrottleduration=10ms",
    ):
        wait_until(lambda: routed() == ["kept", "old"], "Traefik has loaded the routes")
        assert with_acls.call("PUT", f"{routers}/old/rule", data="Path(`/new`)").ok
        wait_until(lambda: routed() == ["kept", "new"], "Traefik has changed the route")
        assert with_acls.call("DELETE", f"{routers}/old/?recurse").ok
        wait_until(lambda: routed() == ["kept"], "Traefik has removed the route")
