"""Tests for enabling and disabling ACLs on a running cluster."""

import gzip
import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
import requests

from tests.support.cluster import Node, free_ports, running
from tests.support.polling import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(180)]

KVORUM = str(Path(sys.executable).with_name("kvorum"))


def kvorum(node: Node, *arguments: str, token: str = "") -> subprocess.CompletedProcess[str]:
    environ = {**os.environ, "KVORUM_HTTP_ADDR": node.url, "KVORUM_HTTP_TOKEN": token}
    return subprocess.run(
        [KVORUM, *arguments], env=environ, capture_output=True, text=True, check=False
    )


def run(node: Node, *arguments: str, token: str = "") -> Any:
    """Run ``kvorum acl``, and return its output."""
    done = kvorum(node, "acl", *arguments, token=token)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout) if "json" in arguments else done.stdout


def status(node: Node, token: str = "") -> int:
    """The status of a read."""
    return requests.get(
        f"{node.url}/v1/kv/app/a", headers={"X-Consul-Token": token}, timeout=20
    ).status_code


def replace_lost_token(node: Node) -> str:
    """Follow the instructions in the bootstrap error, and return the new token's secret."""
    with pytest.raises(AssertionError) as refused:
        run(node, "bootstrap")
    index, name = re.findall(r"write (\d+) into the file (\S+)", str(refused.value))[0]
    (node.data_dir / name).write_text(f"{index}\n")
    return run(node, "bootstrap", "-o", "json")["SecretID"]


def test_enabling_the_acl_applies_to_every_node(tmp_path: Path) -> None:
    """The cluster-wide setting wins even if a node starts with a different local setting."""
    with running(tmp_path) as cluster:
        first, second, third = cluster.nodes
        assert first.put("app/a", b"v").ok
        assert [status(node) for node in cluster.nodes] == [200] * 3

        run(second, "enable")
        for node in cluster.nodes:
            wait_until(lambda node=node: status(node) == 403, f"{node.name} needs a token")
        run(third, "bootstrap")
        secret = replace_lost_token(third)
        rules = 'key_prefix "app/" { policy = "read" }'
        run(first, "policy", "create", "app", "--rules", rules, token=secret)
        made = run(second, "token", "create", "--policy", "app", "-o", "json", token=secret)
        assert [status(node, made["SecretID"]) for node in cluster.nodes] == [200] * 3
        assert made["AccessorID"] in run(first, "token", "list", token=secret)
        run(first, "token", "update", made["AccessorID"], "--description", "new", token=secret)
        assert "new" in run(second, "token", "read", made["AccessorID"], token=secret)
        run(first, "role", "create", "readers", "--policy", "app", token=secret)
        run(first, "role", "delete", "readers", token=secret)
        url = f"{second.url}/v1/acl/token/{made['AccessorID']}"
        assert requests.delete(url, headers={"X-Consul-Token": secret}, timeout=30).ok
        assert [status(node, made["SecretID"]) for node in cluster.nodes] == [403] * 3

        third.terminate()
        third.start()
        wait_until(third.ready, "the node is ready again")
        assert (status(third), status(third, secret)) == (403, 200)
        follows = "instead of this node's settings: access control is on"
        wait_until(lambda: follows in third.log(), "the node says why")

        run(first, "disable", token=secret)
        for node in cluster.nodes:
            wait_until(lambda node=node: status(node) == 200, f"{node.name} needs no token")


def test_tightened_settings_protect_a_node_and_its_advice_works(tmp_path: Path) -> None:
    with running(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        assert node.put("app/a", b"v").ok
        run(node, "disable")  # otherwise, a cluster this new may not have stored a mode yet
        node.terminate()
        node.environ |= {"KVORUM_ACL_ENABLED": "true", "KVORUM_ACL_DEFAULT_POLICY": "deny"}
        node.start()
        wait_until(lambda: "'kvorum acl enable'" in node.unready_reason(), "the node says why")
        assert status(node) == node.put("app/a", b"w").status_code == 403

        assert "run 'kvorum acl enable';" in kvorum(node, "status").stderr
        assert "run 'kvorum acl enable' first" in kvorum(node, "acl", "bootstrap").stderr
        run(node, "enable", "--default-policy", "allow")
        assert "run: kvorum acl bootstrap" in kvorum(node, "acl", "enable").stderr
        secret = run(node, "bootstrap", "-o", "json")["SecretID"]
        assert re.search(r"leader +not ready", kvorum(node, "status", token=secret).stdout)
        enabled = kvorum(node, "acl", "enable", token=secret)
        assert (enabled.returncode, "bootstrap" in enabled.stderr) == (0, False)
        wait_until(node.ready, "the node is ready")
        assert (status(node), status(node, secret)) == (403, 200)


def test_a_snapshot_with_token_secrets_needs_a_token_while_acls_are_off(tmp_path: Path) -> None:
    """This holds after ``acl disable`` and an unprotected restore, and the advice works."""
    path = str(tmp_path / "backup.snap")

    def save(node: Node, token: str = "") -> str:
        done = kvorum(node, "snapshot", "save", path, token=token)
        assert bool(done.returncode) == ("management token" in done.stderr), done.stderr
        return done.stderr if done.returncode else ""

    with running(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        assert not save(node)
        run(node, "enable")
        secret = run(node, "bootstrap", "-o", "json")["SecretID"]
        limited = run(node, "token", "create", "-o", "json", token=secret)["SecretID"]
        assert not save(node, secret)
        run(node, "disable", token=secret)
        assert all(save(node, token) for token in ("", limited, str(uuid4())))
        for query in "", "?stale", "?format=kvorum":
            assert requests.get(f"{node.url}/v1/snapshot{query}", timeout=20).status_code == 403
        whole = requests.get(f"{node.url}/v1/snapshot?token={secret}", timeout=20)
        assert limited.encode() in gzip.decompress(whole.content)

    (tmp_path / "new").mkdir()
    with running(tmp_path / "new", 1) as cluster:
        [node] = cluster.nodes
        assert not kvorum(node, "snapshot", "restore", path, "--yes", "--unprotected").returncode
        assert "'kvorum acl enable --default-policy allow', and then follow" in save(node)
        run(node, "enable", "--default-policy", "allow")
        assert requests.get(f"{node.url}/v1/snapshot", timeout=20).status_code == 403
        assert not save(node, replace_lost_token(node))


def test_status_reports_a_replaced_initial_token_and_an_unused_client_ca(tmp_path: Path) -> None:
    """The node keeps serving, and each piece of advice clears its problem."""
    first, second, third = (str(uuid4()) for _ in range(3))
    settings = {"KVORUM_ACL_ENABLED": "true", "KVORUM_ACL_DEFAULT_POLICY": "deny"}
    with running(tmp_path, 1, settings | {"KVORUM_ACL_INITIAL_MANAGEMENT": first}) as cluster:
        [node] = cluster.nodes

        def restart(token: str, **variables: str) -> str:
            node.terminate()
            node.environ |= {"KVORUM_ACL_INITIAL_MANAGEMENT": token} | variables
            node.start()
            wait_until(lambda: node.ready() and status(node, token) == 404, "the node serves")
            done = kvorum(node, "status", token=token)
            return " ".join(done.stdout.split()) if done.returncode else ""

        assert not restart(first)
        [accessor] = re.findall(r"kvorum acl token delete (\S+)", restart(second))
        assert status(node, first) == 404
        run(node, "token", "delete", accessor, token=second)
        assert (status(node, first), kvorum(node, "status", token=second).returncode) == (403, 0)
        [accessor] = re.findall(r"kvorum acl token update (\S+)", restart(third))
        run(node, "token", "update", accessor, "--description", "kept", token=third)
        assert (status(node, second), kvorum(node, "status", token=third).returncode) == (404, 0)

        authority = node.environ["KVORUM_PEER_TLS_CA"]
        report = restart(third, KVORUM_API_TLS_CLIENT_CA=authority)
        assert "api_tls_client_ca setting on n1 isn't in effect" in report
        assert not restart(third, KVORUM_API_TLS_BIND=f"127.0.0.1:{free_ports(1)[0]}")


def test_a_refused_snapshot_explains_how_to_replace_a_lost_token(tmp_path: Path) -> None:
    """The cluster was bootstrapped before its ACLs were disabled, so that alone can't work."""
    with running(tmp_path, 1) as cluster:
        (node,) = cluster.nodes
        run(node, "enable")
        lost = run(node, "bootstrap", "-o", "json")["SecretID"]
        run(node, "disable", token=lost)
        save = "snapshot", "save", str(tmp_path / "backup.snap")
        advice = kvorum(node, *save).stderr
        assert "acls.md#recover-from-a-lost-management-token" in advice
        for command in re.findall(r"'kvorum acl (.*?)'", advice):
            run(node, *command.split())
        assert kvorum(node, *save, token=replace_lost_token(node)).returncode == 0
