"""Checks of the Compose files that don't need Docker."""

import re
import tomllib
from pathlib import Path

import pytest
import yaml

from service.errors import KvorumError
from service.settings import SETTINGS, load
from tests.tools.pages.settings import FIXED_IN_COMPOSE, variables

COMPOSE_FILE = Path(__file__).parents[3] / "docker-compose.yml"


def test_compose_file_passes_the_settings_variables_to_every_node() -> None:
    """Silently ignoring a variable such as KVORUM_ACL_ENABLED would be a security hole."""
    services = yaml.safe_load(COMPOSE_FILE.read_text())["services"]
    for node in (services[name] for name in services if name.startswith("node")):
        text = (COMPOSE_FILE.parent / node["extends"]["file"]).read_text()
        assert text == variables(), "run `make docs`"
        listed = set(yaml.safe_load(text)["services"][node["extends"]["service"]]["environment"])
        assert {row.name for row in SETTINGS if row.variable not in listed} == set(FIXED_IN_COMPOSE)
        assert {f"{row.variable}_FILE" for row in SETTINGS if row.secret} <= listed
        assert {"HTTPS_PROXY", "NO_PROXY"} <= listed
        # Listing a variable without a value would remove the image's default.
        dockerfile = (COMPOSE_FILE.parent / "docker/Dockerfile").read_text()
        assert listed.isdisjoint(re.findall(r"KVORUM_\w+", dockerfile))


def test_the_image_tag_changes_with_every_release() -> None:
    """Compose only builds a missing image, so a reused tag would keep the old release running."""
    top = COMPOSE_FILE.parent
    version = tomllib.loads((top / "service/pyproject.toml").read_text())["project"]["version"]
    for file in (COMPOSE_FILE, top / ".env.example", *top.glob("examples/**/compose.yml")):
        tags = re.findall(r"NODE_IMAGE(?::-|=)([\w:.-]+)", file.read_text())
        assert tags == [f"kvorum:{version}-local"], file


def test_only_the_nodes_can_reach_redis() -> None:
    """Any local user can connect to a container's IP address, even without a published port."""
    services = yaml.safe_load(COMPOSE_FILE.read_text())["services"]
    assert services["redis"]["network_mode"] == "none"
    mounting = {name for name in services if "redis-socket:" in str(services[name]["volumes"])}
    assert mounting == {"redis", *(name for name in services if name.startswith("node"))}


def test_compose_services_start_without_waiting_for_health_checks() -> None:
    """Docker only runs the first check after a full interval, which would delay startup."""
    for service in yaml.safe_load(COMPOSE_FILE.read_text())["services"].values():
        assert "service_healthy" not in str(service.get("depends_on"))


def test_the_example_sets_each_variable_once() -> None:
    """Uncommenting all of .env.example must not make one line override another."""
    names = re.findall(r"(?m)^# (\w+)=", COMPOSE_FILE.with_name(".env.example").read_text())
    assert sorted(names) == sorted({*names, "COMPOSE_PROFILES"})


def test_secrets_come_from_files() -> None:
    """With the override file, no node has a secret in its environment."""
    services = yaml.safe_load(COMPOSE_FILE.read_text())["services"]
    added = yaml.safe_load((COMPOSE_FILE.parent / "docker/secrets.yml").read_text())
    for name in (name for name in services if name.startswith("node")):
        node = added["services"][name]
        environment = services[name]["environment"] | node["environment"]
        secret = "acl_initial_management"
        assert environment["KVORUM_ACL_INITIAL_MANAGEMENT"] == ""
        assert environment["KVORUM_ACL_INITIAL_MANAGEMENT_FILE"] == f"/run/secrets/{secret}"
        assert secret in node["secrets"]
        assert secret in added["secrets"]


def test_no_node_starts_if_the_secrets_override_is_ignored(tmp_path: Path) -> None:
    """podman-compose reads variables from ``.env``, but not ``COMPOSE_FILE``."""
    recipe = (COMPOSE_FILE.parent / "docker/secrets.yml").read_text()
    dotenv = dict(re.findall(r"(?m)^#   echo (\w+)=(\S+) >> \.env$", recipe))
    passed = yaml.safe_load(variables())["services"]["node"]["environment"]
    # The secret isn't mounted without the override.
    environ = {
        name: value.replace("/run/secrets", str(tmp_path))
        for name, value in dotenv.items()
        if name in passed
    }
    with pytest.raises(KvorumError, match="MANAGEMENT_FILE: the file can't be read"):
        load(environ)
