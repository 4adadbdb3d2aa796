"""Runs the "Migrate from Consul" guide against real Consul and HAProxy processes.

Only addresses and file paths are replaced. ``pytest -s`` shows how long writes were paused.
"""

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

import pytest

from tests.support.balancer import HAPROXY, haproxy
from tests.support.cluster import free_ports, running
from tests.support.consul_server import ConsulServer, find_consul
from tests.support.migration_clients import FOLDERS, LOCK, Api, Clients
from tests.support.polling import wait_until

pytestmark = [
    pytest.mark.processes,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(
        not all([HAPROXY, find_consul(), *map(shutil.which, ("socat", "jq", "curl"))]),
        reason="needs Consul (make consul), HAProxy, socat, jq and curl",
    ),
]
PAGE = Path(__file__).parents[2] / "docs/guides/migrate-from-consul.md"
RULES = """key_prefix "" { policy = "write" } session_prefix "" { policy = "write" }
service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }"""
EU1 = 'datacenter = "eu1" primary_datacenter = "eu1" connect { enabled = true }'
FLAGS = 2**64 - 1


class Guide:
    """Runs the guide's code blocks in a persistent shell and confirms any prompts."""

    def __init__(self, folder: Path, replacements: dict[str, str]) -> None:
        self._folder = folder
        pattern = "|".join(map(re.escape, replacements))
        self.text = re.sub(pattern, lambda match: replacements[match[0]], PAGE.read_text())
        programs = f"{folder}:{sys.prefix}/bin:{Path(find_consul()).parent}:{os.environ['PATH']}"
        (folder / "variables").write_text(f"export PATH='{programs}'")

    def blocks(self, heading: str) -> list[str]:
        """The code blocks below a heading."""
        section = self.text.split(f"## {heading}\n")[1].partition("\n##")[0]
        return re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)

    def follow(self, heading: str, code: int = 0) -> str:
        """Run all blocks below a heading."""
        return self.type("".join(self.blocks(heading)), code)

    def type(self, commands: str, code: int = 0) -> str:
        """Run commands, check the exit code, and return the output."""
        script = (
            f"set -a; . ./variables; trap '(export -p; declare -f) > variables' EXIT\n{commands}"
        )
        keyboard, terminal = os.openpty()
        try:
            os.write(keyboard, b"y\n")
            done = subprocess.run(
                ["bash", "-eo", "pipefail", "-c", script],
                cwd=self._folder,
                env={"PATH": os.environ["PATH"]},
                stdin=terminal,
                capture_output=True,
                text=True,
                timeout=300,
                check=False,
            )
        finally:
            os.close(keyboard)
            os.close(terminal)
        assert done.returncode == code, commands + done.stderr + done.stdout
        return done.stderr + done.stdout


class Deployment(NamedTuple):
    """Both stores (using a management token) and the proxy (using the application token)."""

    guide: Guide
    consul: Api
    kvorum: Api
    proxy: Api
    clients: Clients


@pytest.fixture
def company(tmp_path: Path) -> Iterator[Deployment]:
    """Start a populated Consul behind the guide's proxy, and an empty kvorum."""
    with ExitStack() as stack:
        server = ConsulServer(find_consul(), tmp_path, EU1)
        stack.callback(server.stop)
        server.start()
        cluster = running(tmp_path, 3, {"KVORUM_DATACENTER": "eu1"})
        nodes = stack.enter_context(cluster).nodes
        url = f"http://127.0.0.1:{free_ports(1)[0]}"
        urls = {f"10.0.0.{n + 1}:8500": nodes[n % len(nodes)].url for n in range(3)}
        urls |= {"127.0.0.1:8500": server.url, "127.0.0.1:8510": url}
        places = {printed: real.removeprefix("http://") for printed, real in urls.items()}
        places["/etc/haproxy"] = str(tmp_path)
        places["/run/haproxy"] = stack.enter_context(TemporaryDirectory())  # a short socket path
        guide = Guide(tmp_path, places)
        configuration, script = guide.blocks("Put a proxy in front of Consul")
        (tmp_path / "consul.token").write_text(server.token)
        (tmp_path / "routes.map").touch()
        (tmp_path / "set-route").write_text(script)
        (tmp_path / "set-route").chmod(0o700)
        stack.enter_context(haproxy(tmp_path, configuration))
        consul = Api(server.url, server.token)
        kvorum = Api(nodes[0].url, server.token)
        token = fill(consul, server.token)
        proxy = Api(url, token)
        for api in (consul, kvorum, proxy):
            stack.enter_context(api.session)
        wait_until(lambda: len(proxy.call("GET", "catalog/services")) == 32, "services are listed")
        yield Deployment(guide, consul, kvorum, proxy, Clients(url, token))


def fill(consul: Api, management: str) -> str:
    """Add keys and Consul-only records to Consul. Return a token that only works in eu1."""
    consul.call("PUT", "agent/token/agent", json={"Token": management})
    for number in range(30):
        consul.call("PUT", "agent/service/register", json={"Name": f"app{number}"})
    external = {"Node": "db", "Address": "127.0.0.9", "Service": {"Service": "db"}}
    consul.call("PUT", "catalog/register", json=external)
    consul.call("POST", "query", json={"Name": "near", "Service": {"Service": "app1"}})
    intention = {"SourceName": "app1", "DestinationName": "app2", "Action": "allow"}
    consul.call("POST", "connect/intentions", json=intention)
    consul.call("PUT", "config", json={"Kind": "service-defaults", "Name": "app1"})
    for key in ("shop/", "shop/pool", "blog/pool", "shop/until-in", "shop/until-back"):
        consul.call("PUT", f"kv/{key}", data="8")
    consul.call("PUT", "acl/policy", json={"Name": "shop", "Rules": RULES, "Datacenters": ["eu1"]})
    return str(consul.call("PUT", "acl/token", json={"Policies": [{"Name": "shop"}]})["SecretID"])


def other_records(consul: Api) -> list[Any]:
    """Return the Consul records that a migration must not change."""
    paths = "catalog/services query connect/intentions config/service-defaults connect/ca/roots"
    return [consul.call("GET", path) for path in [*paths.split(), "acl/policies"]]


def move(company: Deployment, old: Api, new: Api, name: str) -> None:
    """Change and delete keys, follow steps 1 to 4, and check that all changes have arrived."""
    guide, _, _, proxy, clients = company
    binary = bytes(range(256)) + name.encode()
    proxy.call("PUT", f"kv/shop/ä b?flags={FLAGS}", data=binary)
    proxy.call("DELETE", f"kv/shop/until-{name}")

    for slip in ("$NEW-paused $PATHS", "$NEW $PATHS"):
        assert "nothing was changed" in guide.type(f"set-route {slip}", code=1)
    guide.type("set-route $OLD-paused shop/", code=2)
    guide.type("set-route $OLD /v1/kv/shop/written/")  # left over from a canceled migration

    if LOCK in guide.follow("1. Pause writes"):
        guide.type("set-route $OLD $PATHS")
        clients.wait_for_writes()
        assert not clients.try_lock(proxy)
        clients.stop_holder(proxy)
        assert guide.follow("1. Pause writes").endswith("\n[]\n")
    assert not clients.try_lock(proxy)
    assert proxy.send("PUT", "kv/shop/written/in-the-pause").status_code == 500
    assert "1 deleted" in guide.follow("2. Copy the keys")
    assert guide.follow("3. Verify the copy").endswith("equal\n")
    [check] = re.findall(r"`(echo 'show stat'[^`]*)`", guide.text)
    wait_until(lambda: guide.type(check).count(",UP") == 3, "the proxy reaches all nodes")
    guide.follow("4. Switch traffic")
    wait_until(lambda: clients.try_lock(proxy), "the new store grants the lock")
    assert not clients.try_lock(proxy)

    assert new.call("GET", f"kv/{LOCK}")[0]["Session"] == clients.holder
    assert new.send("GET", f"kv/shop/until-{name}").status_code == 404
    assert new.send("GET", "kv/shop/ä b?raw").content == binary
    assert new.call("GET", "kv/shop/ä b")[0]["Flags"] == FLAGS
    proxy.call("PUT", "txn", json=[{"KV": {"Verb": "set", "Key": f"shop/txn-{name}"}}])
    clients.wait_for_writes()
    publish(company, name)
    guide.follow("Check for writes to the old store")
    old.call("PUT", "kv/shop/txn-" + name, data="past the proxy")
    assert f"shop/txn-{name}" in guide.follow("Check for writes to the old store", code=1)


def publish(company: Deployment, value: str) -> None:
    """Write the watched keys, and wait until all watchers have the value."""
    for folder in FOLDERS:
        company.proxy.call("PUT", f"kv/{folder}/pool", data=value)
    wait_until(lambda: company.clients.seen == dict.fromkeys(FOLDERS, value), "watchers follow")


def index_of_pool(store: Api) -> int:
    """Return the index that the shop's watcher gets from a store."""
    return int(store.call("GET", "kv/shop/pool")[0]["ModifyIndex"])


def test_export_and_import_copies_every_key(company: Deployment) -> None:
    company.guide.type("CONSUL_HTTP_TOKEN=$(cat consul.token)")
    assert company.guide.follow("Export and import the keys").endswith("equal\n")
    assert company.kvorum.send("GET", "kv/shop/pool?raw").text == "8"


@pytest.mark.parametrize("way", ["All at once", "One application at a time"])
def test_a_company_moves_in_and_back_and_loses_nothing(company: Deployment, way: str) -> None:
    """No read fails, no acknowledged write is lost, and the lock never has two holders.

    Watchers handle the index jumping in both directions, and Consul's other records are preserved.
    """
    guide, consul, kvorum, proxy, clients = company
    before = other_records(consul)
    assert clients.try_lock(proxy)
    with clients.running():
        guide.follow("Start kvorum")
        warnings = guide.follow("Copy the tokens").partition("Replace all cluster data")[0]
        assert all(word in warnings for word in (LOCK, "'app0'", "21 more", "intentions")), warnings
        assert "KVORUM_DATACENTER" not in warnings
        publish(company, "before")

        guide.follow(way)
        move(company, consul, kvorum, "in")
        assert index_of_pool(kvorum) > index_of_pool(consul)
        blog_store = kvorum if way == "All at once" else consul
        assert blog_store.send("GET", "kv/blog/pool?raw").text == "in"
        guide.follow("Keep tokens in sync")
        proxy.session.headers["X-Consul-Token"] = guide.type("echo $SECRET").strip()

        guide.follow("Roll back to Consul")
        move(company, kvorum, consul, "back")
    for folder, count in clients.written.items():
        stored = consul.call("GET", f"kv/{folder}/written/?keys")
        assert set(stored) == {f"{folder}/written/{number}" for number in range(count)}
    assert bool(clients.pauses["blog"]) == (way == "All at once")
    mistake = guide.type("kvorum snapshot restore consul.snap --addr $CONSUL < /dev/null", code=2)
    assert "seems to be Consul" in mistake
    assert other_records(consul) == before
    counts = f"{clients.reads.total()} reads, {clients.written.total()} writes"
    sys.stdout.write(f"{way}: {counts}; pauses in seconds: {clients.pauses}\n")
