"""Tests for enabling and disabling ACLs on a running cluster."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import requests

from tests.support.cluster import Node, running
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
